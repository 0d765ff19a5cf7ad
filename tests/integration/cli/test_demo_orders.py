"""Parsing the demo's input files."""

from __future__ import annotations

import csv
import json

import pytest

from jmsish._util.textio import decode_text
from jmsish.cli.demo.command import load_orders
from jmsish.cli.demo.orders import Order, digest, has_header, is_map_body, parse_orders, split_lines
from jmsish.cli.main import build_parser


def read_orders(data, name="", **options):
    return parse_orders(decode_text(data), name, **options)


def bodies(data: bytes, name: str = "", **options: object) -> list[object]:
    return [order.body for order in read_orders(data, name, **options).orders]  # type: ignore[arg-type]


def test_every_text_line_is_an_order() -> None:
    assert bodies(b"one\n\nthree") == ["one", "", "three"]
    assert read_orders(b"one\ntwo\n").orders == (Order(1, "one"), Order(2, "two"))


def test_line_endings() -> None:
    assert split_lines("a\r\nb\rc\nd") == ["a", "b", "c", "d"]
    assert split_lines("a\x0cb\u2028c\n") == ["a\x0cb\u2028c"]
    assert split_lines("") == []


def test_empty_file_has_no_orders() -> None:
    for name in ("a.txt", "a.csv", "a.jsonl"):
        assert read_orders(b"", name).orders == ()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"../../jmsish/cli/demo/data/orders.csv", "only the path of another file"),
        (b"C:\\data\\orders.jsonl\r\n", "only the path of another file"),
        (b"version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n", "Git LFS pointer"),
        (b'\n\n<!DOCTYPE html>\n<html lang="en">\n', "a web page"),
    ],
)
def test_placeholder_for_the_orders_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=f"orders.csv is .*{reason}"):
        read_orders(data, "orders.csv")
    assert read_orders(data, "orders.csv", format="text").orders


@pytest.mark.parametrize("data", [b"a.csv\nb.csv\n", b"send prices.csv", b"SO-1,prices.csv"])
def test_orders_may_name_files(data: bytes) -> None:
    assert bodies(data) == data.decode().splitlines()


def test_csv_header_names_cells() -> None:
    file = read_orders(b'id,city,amount\n1,Bern,2.50\n2,"Rome, north",3\n', "orders.csv")
    assert file.header == ("id", "city", "amount")
    assert [order.body for order in file.orders] == [
        {"id": "1", "city": "Bern", "amount": "2.50"},
        {"id": "2", "city": "Rome, north", "amount": "3"},
    ]


def test_multiline_and_ragged_csv_rows() -> None:
    assert bodies(b'id,note\n1,"two\nlines"\n2\n3,x,y\n', "a.csv") == [
        {"id": "1", "note": "two\nlines"},
        {"id": "2", "note": ""},
        {"id": "3", "note": "x", "column_3": "y"},
    ]


def test_long_csv_cell() -> None:
    assert bodies(b"id,note\n1," + b"x" * 300_000 + b"\n", "a.csv") == [{"id": "1", "note": "x" * 300_000}]


def test_csv_error_names_line(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = csv.field_size_limit(100)
    monkeypatch.setattr(csv, "field_size_limit", lambda *size: 100)
    try:
        with pytest.raises(ValueError, match="line 2 is not CSV"):
            read_orders(b"id,note\n1," + b"x" * 101 + b"\n", "a.csv")
    finally:
        monkeypatch.undo()
        csv.field_size_limit(limit)


@pytest.mark.parametrize("mark", [";", "\t", "|"])
def test_delimiter_detection(mark: str) -> None:
    data = mark.join(["id", "name"]) + "\n" + mark.join(["7", "seven"]) + "\n"
    assert bodies(data.encode(), "a.csv") == [{"id": "7", "name": "seven"}]


def test_headerless_csv_keeps_first_row() -> None:
    assert bodies(b"1,Bern\n2,Rome\n", "a.csv") == ["1,Bern", "2,Rome"]


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ([["id", "amount"], ["a", "1"]], True),
        ([["name", "city"], ["Ann", "Bern"]], True),
        ([["Ann", "Bern"], ["Ann", "Rome"]], False),
        ([["3", "4"], ["1", "2"]], False),
        ([["name", ""], ["Ann", "1"]], False),
        ([["name", "name"], ["Ann", "1"]], False),
        ([["only"]], False),
    ],
)
def test_header_detection(rows: list[list[str]], expected: bool) -> None:
    assert has_header(rows) is expected


def test_only_flat_json_objects_become_maps() -> None:
    lines = ['{"id": 1, "ok": true, "none": null}', '{"deep": [1]}', '"text"', "17", "null"]
    assert bodies("\n".join(lines).encode(), "a.jsonl") == [{"id": 1, "ok": True, "none": None}, *lines[1:]]


@pytest.mark.parametrize(
    ("data", "name", "cause"),
    [(b'{"a": 1, "a": 2}\n', "a.jsonl", "appears twice"), (b"```csv\nid,item\n1,a\n```\n", "a.csv", "code fence")],
)
def test_ambiguous_input_is_refused(data, name, cause) -> None:
    with pytest.raises(ValueError, match=cause):
        read_orders(data, name)


def test_json_error_names_line() -> None:
    with pytest.raises(ValueError, match="line 2 is not JSON"):
        read_orders(b'{"a": 1}\noops\n', "a.jsonl")


def test_json_lines_detected_by_content() -> None:
    assert read_orders(b'{"a": 1}\n{"a": 2}\n').format == "jsonl"
    assert read_orders(b"{not json}\n").format == "text"


def test_explicit_format() -> None:
    assert bodies(b"id,n\n1,2\n", "a.csv", format="text") == ["id,n", "1,2"]
    with pytest.raises(ValueError, match="unknown format"):
        read_orders(b"", format="xml")


def test_encodings() -> None:
    assert bodies("Zürich".encode()) == ["Zürich"]
    assert bodies("Zürich".encode("utf-8-sig")) == ["Zürich"]
    assert bodies("Zürich".encode("utf-16")) == ["Zürich"]


def test_limit() -> None:
    assert bodies(b"a\nb\nc\n", limit=2) == ["a", "b"]


@pytest.mark.parametrize(
    ("value", "fits"),
    [
        ({"a": 1}, True),
        ({}, False),
        ({"": 1}, False),
        ({"a": 1 << 63}, False),
        ({"a": float("inf")}, False),
        ({"a": "\ud800"}, False),
        ({"a": {}}, False),
        ([1], False),
    ],
)
def test_map_body_detection(value: object, fits: bool) -> None:
    assert is_map_body(value) is fits


def test_digest_ignores_key_order() -> None:
    assert digest({"a": 1, "b": "x"}) == digest(json.loads('{"b": "x", "a": 1}'))
    assert digest("a") != digest("b")


@pytest.mark.parametrize(
    "text",
    [
        "sep=;\nitem;qty\nlamp, red;2\nbook;3\n",
        "Orders, March\n\nitem;qty\nlamp, red;2\nbook;3\n",
        'Orders,\n,\nitem,qty\n"lamp, red",2\nbook,3\n',
        ',item,qty\n0,"lamp, red",2\n1,book,3\n',
        'item,qty,\n"lamp, red",2,\nbook,3,\n',
        'item,qty\n"lamp, red",2,\nbook,3,\n',
    ],
    ids=["sep line", "title", "padded title", "index", "trailing separator", "trailing separator in data"],
)
def test_spreadsheet_exports(text):
    assert bodies(text.encode(), "a.csv") == [{"item": "lamp, red", "qty": "2"}, {"item": "book", "qty": "3"}]


def test_group_headings_and_padding_are_skipped():
    assert bodies(b"Details,Values,\nitem, qty, city\nlamp, 2, Bern\n", "a.csv") == [
        {"item": "lamp", "qty": "2", "city": "Bern"}
    ]


def test_unnamed_label_column_is_kept():
    assert bodies(b",qty\nlamp,2\n", "a.csv") == [{"column_1": "lamp", "qty": "2"}]


@pytest.mark.parametrize("ending", [b"", b"\n"])
def test_unclosed_quote_does_not_swallow_later_rows(ending: bytes) -> None:
    with pytest.raises(ValueError, match="row 2 .* never closed"):
        bodies(b'id,note\n1,"open\n2,b\n3,c' + ending, "a.csv")
    assert bodies(b'id,note\n1,"two\nlines"' + ending, "a.csv") == [{"id": "1", "note": "two\nlines"}]


@pytest.mark.parametrize(
    ("last_row", "expected"),
    [("Total,,6", True), (",GRAND TOTAL:,6", True), ("Sum", True), ("Total,oil,6", False), ("A3,,6", False)],
)
def test_row_of_totals_is_recognised(last_row: str, expected: bool) -> None:
    file = parse_orders(f"order,item,quantity\nA1,lamp,2\nA2,desk,4\n{last_row}\n", "orders.csv")
    assert file.ends_with_totals is expected


def load_bodies(path, text):
    path.write_bytes(text.encode())
    return [order.body for order in load_orders(build_parser(["demo"]).parse_args(["demo", str(path)])).orders]


@pytest.mark.parametrize("row_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("cell", ["a\r\nb", "a\nb", "a\rb"])
def test_line_break_in_a_quoted_cell_is_kept(tmp_path, row_end, cell):
    text = row_end.join(["id,note", f'1,"{cell}"', ""])
    assert load_bodies(tmp_path / "orders.csv", text) == [{"id": "1", "note": cell}]


@pytest.mark.parametrize("separator", ["\r\n", "\r", "\r\n\ufeff"])
def test_json_lines_are_recognised_with_any_line_ending_and_in_joined_files(tmp_path, separator):
    assert load_bodies(tmp_path / "orders", f'\ufeff{{"id": 1}}{separator}{{"id": 2}}') == [{"id": 1}, {"id": 2}]
