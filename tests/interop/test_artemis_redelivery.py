"""Our client against Apache Artemis: scenarios 1 to 12 on both faces, and the demo.

What differs there by that broker's own choice is in docs/artemis.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.integration.jms import test_a_seed
from tests.interop.artemis_adapter import create_api
from tests.support.jms.face import Face

# The scenarios themselves, collected here a second time: in this folder `face` is a face whose broker is Artemis.
ONE_TO_TWELVE = re.compile(r"test_(seed_002|s0(0[1-9]|1[0-2])_)")
SCENARIOS = {name: value for name, value in vars(test_a_seed).items() if ONE_TO_TWELVE.match(name)}
globals().update(SCENARIOS)


@pytest.fixture(params=["sync", "aio"])
def face(request: pytest.FixtureRequest, artemis: str) -> Iterator[Face]:
    yield create_api(request.param, artemis)


def test_all_twelve_are_here() -> None:
    numbers = {name[6:9] for name in SCENARIOS if name.startswith("test_s0")}
    assert numbers == {f"{number:03}" for number in range(1, 13)}
