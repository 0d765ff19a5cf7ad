"""Makes one PostgreSQL database unreachable, which is much quicker than restarting the server."""

from contextlib import contextmanager

import sqlalchemy


@contextmanager
def database_outage(url):
    engine = sqlalchemy.create_engine(url.set(database="postgres"), poolclass=sqlalchemy.NullPool)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as admin:
        run, name = admin.exec_driver_sql, url.database
        run(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        run(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'")
        try:
            yield
        finally:
            run(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")
