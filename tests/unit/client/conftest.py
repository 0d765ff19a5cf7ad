from tests.support.client.audit import audit  # noqa: F401
