"""The order in which a list's claims are inserted. Two lists with opposite orders could deadlock."""

import re
from types import SimpleNamespace

import pytest

from jmsish.contrib.list_claim import ListClaim


class Inserted(BaseException):
    """Ends the claim at its first statement, so that no database is needed."""


def insert(statement, **parameters):
    raise Inserted(f"{statement} {parameters}")


@pytest.mark.parametrize("vendor", ["postgresql", "mysql", "sqlite"])
def test_claims_are_inserted_in_the_order_of_their_keys(vendor):
    sql = SimpleNamespace(vendor=vendor, schema=None, quote=str, query=insert, execute=insert)
    with pytest.raises(Inserted) as caught:
        ListClaim(dict.fromkeys(["ccc", "aaa", "bbb"]), 0, ()).insert(sql)
    assert re.findall("aaa|bbb|ccc", str(caught.value)) == ["aaa", "bbb", "ccc"]
