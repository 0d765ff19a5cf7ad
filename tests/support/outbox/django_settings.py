"""The example project's settings, on the database that DATABASE_URL names."""

import os

from sqlalchemy import make_url

URL = make_url(os.environ["DATABASE_URL"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends." + {"sqlite": "sqlite3", "postgresql": "postgresql"}[URL.get_backend_name()],
        "NAME": URL.database,
        "HOST": URL.host or "",
        "PORT": URL.port or "",
        "USER": URL.username or "",
        "CONN_MAX_AGE": 600,
        "TEST": {"NAME": URL.database},
    }
}
INSTALLED_APPS = ["jmsish.contrib.django", "shop"]
JMSISH = {"URL": "vm://no-broker"}
ROOT_URLCONF = "shop.views"
SECRET_KEY = "test"
USE_TZ = True
