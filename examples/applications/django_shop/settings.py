import os

INSTALLED_APPS = ["jmsish.contrib.django", "shop"]
JMSISH = {"URL": os.environ["JMSISH_URL"]}

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "shop.db",
        "CONN_MAX_AGE": 600,
        "TEST": {"NAME": "test.db"},
    }
}
ROOT_URLCONF = "shop.views"
DEBUG = True
SECRET_KEY = "only for this example"
