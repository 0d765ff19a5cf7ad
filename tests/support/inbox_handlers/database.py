"""The application's database. Beside `home`, a server has the tenants `acme`, and `full` with jmsish's tables too."""

import sqlalchemy

from jmsish.contrib.sqlalchemy import Outbox

_ITEMS = "CREATE TABLE {}.items (id INTEGER PRIMARY KEY, name VARCHAR(200), stock INTEGER)"
_NOTES = "CREATE TABLE {home}.notes (id INTEGER PRIMARY KEY, item_id INTEGER, body VARCHAR(200))"
_SET_UP = {
    "sqlite": [],
    "postgresql": [
        "CREATE ROLE {tenant}",
        "GRANT USAGE ON SCHEMA acme, {full} TO {tenant}",
        "GRANT ALL ON items, notes, acme.items TO {tenant}",
        "GRANT ALL ON ALL TABLES IN SCHEMA {full} TO {tenant}",
        "GRANT ALL ON ALL SEQUENCES IN SCHEMA {full} TO {tenant}",
        "CREATE ROLE {clerk}",
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO {clerk}",
        "ALTER TABLE items ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON items USING (name IN ('new', current_setting('app.tenant', true)))",
        """CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.notes VALUES (NEW.id, NULL, concat_ws(' ', session_user, current_user, current_schema));
            RETURN NULL; END $$""",
        "CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON acme.items INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION audit()",
        "ALTER TABLE notes ADD FOREIGN KEY (item_id) REFERENCES items DEFERRABLE",
        "CREATE FUNCTION enter_role() RETURNS void LANGUAGE sql AS 'SET LOCAL ROLE {tenant}'",
        "CREATE FUNCTION enter_schema(text) RETURNS text LANGUAGE sql "
        "AS $$ SELECT set_config('search_path', $1, true) $$",
        "CREATE PROCEDURE restock() LANGUAGE sql AS 'UPDATE items SET stock = stock + 1'",
    ],
    "mysql": [
        "CREATE ROLE {tenant}, {clerk}",
        "GRANT ALL ON {acme}.* TO {tenant}, {clerk}",
        "GRANT ALL ON {full}.* TO {tenant}, {clerk}",
        "GRANT ALL ON {home}.* TO {clerk}",
        "CREATE USER {home}",
        "GRANT {tenant} TO {home}",
        "GRANT {clerk} TO {home}",
        "SET DEFAULT ROLE {clerk} /*!80000 TO */ /*M! FOR */ {home}",
        "CREATE PROCEDURE restock() UPDATE items SET stock = stock + 1",
    ],
}


class Database:
    """Fills an empty database. `url` is the application's, and `names` has those of the schemas and roles."""

    def __init__(self, url):
        self.url = admin_url = sqlalchemy.make_url(url)
        self.vendor = self.url.get_backend_name()
        name = self.url.database
        if self.vendor == "mysql":
            admin_url = self.url.set(username="root")
            self.url = self.url.set(username=name)  # a user who has privileges only through a role
        self._schemas = {
            "sqlite": {"home": "main"},
            "postgresql": {"home": "public", "acme": "acme", "full": "Full Ltd"},
            "mysql": {"home": name, "acme": f"{name}_acme", "full": f"{name} Ltd"},
        }[self.vendor]
        self.names = {**self._schemas, "tenant": f"{name}_tenant", "clerk": f"{name}_clerk"}
        self._engine = sqlalchemy.create_engine(admin_url)
        self.quoted = {key: self._engine.dialect.identifier_preparer.quote(each) for key, each in self.names.items()}
        self._with_outbox = [key for key in self._schemas if key != "acme"]
        self._tables = ["{home}.notes", *(f"{{{key}}}.items" for key in self._schemas)]

        self._run(*(f"CREATE SCHEMA {{{key}}}" for key in self._schemas if key != "home"))
        self._run(_NOTES, *(_ITEMS.format(self.quoted[key]) for key in self._schemas))
        for key in self._with_outbox:
            Outbox(self._engine.execution_options(schema_translate_map={None: self.names[key]})).create_tables()
        self._run(*_SET_UP[self.vendor])

    def _run(self, *statements):
        """Return the rows of each statement that has some."""
        with self._engine.begin() as connection:
            results = (connection.exec_driver_sql(each.format(**self.quoted)) for each in statements)
            return [result.all() for result in results if result.returns_rows]

    def reset(self):
        own = [f"{{{key}}}.jmsish_{name}" for key in self._with_outbox for name in ("inbox", "outbox")]
        self._run(
            *(f"DELETE FROM {table}" for table in self._tables + own),
            "INSERT INTO items VALUES (101, 'bolt', 5), (102, 'nut', 6), (103, 'gear', 7)",
            "INSERT INTO notes VALUES (101, 101, 'steel'), (102, 101, 'M8'), (103, 102, 'brass')",
        )

    def read_data(self):
        return self._run(*(f"SELECT * FROM {table} ORDER BY id" for table in self._tables))

    def count(self, rows):
        """Count some rows of jmsish's tables, in each schema that has any."""
        results = self._run(*(f"SELECT count(*) FROM {{{key}}}.{rows}" for key in self._with_outbox))
        return {key: count for key, ((count,),) in zip(self._with_outbox, results, strict=True) if count}
