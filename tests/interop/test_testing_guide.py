"""The manual's recipe for running a user's tests on a real server."""

from tests.interop.support import on_brokers
from tests.support.docs.pages import PYTEST, code_blocks, run_python

CUT = """
def test_cut_on_any_broker(jms_worker, jms_template, jms_session):
    def cut_once(order):
        if pay.call_count == 1:
            cut(worker)

    pay.side_effect = cut_once
    test_order_is_billed_on_any_broker(jms_worker, jms_template, jms_session)
    assert pay.call_count == 2
    assert jms_session._connection._core.profile.name == "artemis"
"""


@on_brokers("artemis")
def test_portable_tests_pass_on_a_real_server(server, tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_BROKER_URL", server.url)
    (tmp_path / "test_page.py").write_text("\n".join([*code_blocks("docs/how-to/testing.md", "python"), CUT]))
    assert "2 passed" in run_python(*PYTEST, "--rootdir=.", "-k", "any_broker", cwd=tmp_path).stdout
