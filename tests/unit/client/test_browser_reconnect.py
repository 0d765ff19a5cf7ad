"""A browser on a failover URL returns each message once, even if several are identical."""

import pytest

from tests.support.client.cutting import CuttingRig, every_cut
from tests.support.client.rig import Rig, decode

TEXTS = ["tick", "tick", "tock", "tick", "tick"]


def start_browsing(rig):
    other = Rig()
    other.broker = rig.broker
    other.send(*TEXTS)
    return rig.consumer(rig.session(), browsing=True, prefetch=2)


def browse(rig, browser, limit=None):
    texts = []
    while len(texts) != limit and (delivery := rig.run(browser.browse())) is not None:
        texts.append(decode(delivery))
    return texts


def test_identical_messages_survive_a_cut_at_any_frame():
    for cut in every_cut(lambda rig: browse(rig, start_browsing(rig))):
        rig = CuttingRig(cut)
        assert browse(rig, start_browsing(rig)) == TEXTS, cut


@pytest.mark.parametrize("between", [0, 1, 2])
def test_identical_messages_survive_two_reconnects(between):
    rig = CuttingRig()
    browser = start_browsing(rig)
    texts = browse(rig, browser, 2)
    rig.cut()
    texts += browse(rig, browser, between)
    rig.pump()
    rig.cut()
    assert texts + browse(rig, browser) == TEXTS
