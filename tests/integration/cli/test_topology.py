"""The text, SVG and Mermaid output of `jmsish topology` for a broker."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path
from xml.etree import ElementTree

import pytest

import jmsish
from jmsish.cli.topology import broker_render, render_primitives
from jmsish.cli.topology.broker import Binding, Exchange, Queue, Topology
from tests.support.cli.commands import Run, RunFailing

SVG = "{http://www.w3.org/2000/svg}"
AWKWARD_NAME = "<&\"'#\n\x1b[31m]]>--> \ud800 名前"


@pytest.fixture
def broker() -> Iterator[jmsish.EmbeddedBroker]:
    with jmsish.EmbeddedBroker("shop") as broker:
        for name in ("blue", "green", "alone"):
            broker.declare_queue(name)
        broker.declare_exchange("orders", "topic", alternate="amq.fanout").bind("blue", "eu.#")
        broker.exchange("orders").bind("green", "eu.#")
        broker.exchange("amq.match").bind("green", arguments={"x-match": "all", "colour": "red"})
        broker.exchange("amq.fanout").bind_exchange("orders")
        yield broker


def large(exchanges: int = 5, queues: int = 20, seed: int = 1) -> Topology:
    """Generate a randomly bound topology with long names that need escaping."""
    rng = random.Random(seed)
    names = [f"exchange-{number}" + "x" * rng.randrange(70) for number in range(exchanges)]
    targets = [f"queue-{number}" + AWKWARD_NAME * rng.randrange(3) for number in range(queues)]
    found = []
    for name in names:
        bindings = [
            Binding(rng.choice(targets), False, AWKWARD_NAME, AWKWARD_NAME * rng.randrange(4), 12345) for _ in range(8)
        ]
        bindings.append(Binding(rng.choice(names), True, "", "everything", 0))
        alternate = rng.choice([None, *names])
        found.append(
            Exchange(name, "headers", alternate, rng.random() < 0.5, "1,234,567 in, 7 routed", tuple(bindings))
        )
    return Topology(
        AWKWARD_NAME, tuple(found), tuple(Queue(name, name, 3, "depth 3, 1 consumer, 4 enqueued") for name in targets)
    )


def test_text_tree(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("send", broker.url, "orders/eu.x", "-m", "hello")
    assert run("topology", broker.url).splitlines() == [
        "shop",
        "├─ amq.fanout (fanout)  0 received, 0 routed",
        "│  └─ everything ─0→ exchange orders",
        "├─ amq.match (headers)  0 received, 0 routed",
        '│  └─ x-match="all" colour="red" ─0→ green  depth 1, 0 consumers, 1 enqueued',
        "├─ orders (topic, alternate amq.fanout)  1 received, 1 routed",
        "│  ├─ eu.# ─1→ blue  depth 1, 0 consumers, 1 enqueued",
        "│  └─ eu.# ─1→ green  depth 1, 0 consumers, 1 enqueued",
        "└─ unbound queues",
        "   └─ alone  depth 0, 0 consumers, 0 enqueued",
    ]


def test_all_includes_unused_exchanges(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    assert "amq.direct" not in run("topology", broker.url)
    assert "amq.direct (direct)" in run("topology", broker.url, "--all")


def test_subscription_label(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    with jmsish.connect(broker.url, client_id="ann") as connection:
        session = connection.create_session()
        session.create_durable_consumer(session.create_topic("news"), "daily")
        temporary = session.create_temporary_queue()
        output = run("topology", broker.url)
    assert "news ─0→ subscription daily of ann  depth 0, 1 consumer" in output
    assert re.search(r"temporary [0-9a-f]{8}  depth 0", output) and temporary.name not in output


def test_output_files(broker: jmsish.EmbeddedBroker, run: Run, run_failing: RunFailing, tmp_path: Path) -> None:
    for name in ("a.svg", "a.mmd", "a.txt", "a.SVG"):
        assert run("topology", broker.url, "-o", str(tmp_path / name)) == ""
    root = ElementTree.parse(tmp_path / "a.svg").getroot()
    assert root.tag == f"{SVG}svg" and (tmp_path / "a.SVG").read_text() == (tmp_path / "a.svg").read_text()
    texts = [text.text for text in root.iter(f"{SVG}text")]
    assert {"shop: 3 exchanges, 3 queues", "orders", "blue", "alone", "eu.#"} <= set(texts)
    assert "orders (topic, alternate amq.fanout)" in (tmp_path / "a.txt").read_text(encoding="utf-8")
    assert (tmp_path / "a.mmd").read_text(encoding="utf-8").splitlines() == [
        "---",
        "title: 'shop'",
        "---",
        "flowchart LR",
        '    e0{{"amq.fanout (fanout)<br>0 received, 0 routed"}}',
        '    e1{{"amq.match (headers)<br>0 received, 0 routed"}}',
        '    e2{{"orders (topic)<br>0 received, 0 routed"}}',
        '    q0[("blue<br>depth 0, 0 consumers, 0 enqueued")]',
        '    q1[("green<br>depth 0, 0 consumers, 0 enqueued")]',
        '    q2[("alone<br>depth 0, 0 consumers, 0 enqueued")]',
        '    e0 -- "everything (0)" --> e2',
        '    e1 -- "x-match=#34;all#34; colour=#34;red#34; (0)" --> q1',
        '    e2 -- "eu.#35; (0)" --> q0',
        '    e2 -- "eu.#35; (0)" --> q1',
        '    e2 -. "alternate" .-> e0',
    ]
    status, line = run_failing("topology", broker.url, "-o", str(tmp_path / "a.png"))
    assert status == 2 and ".svg, .mmd, .txt" in line


@pytest.mark.parametrize("seed", range(5))
def test_svg_has_no_overlaps(seed: int) -> None:
    """Boxes do not overlap, text fits its box, and curves avoid the boxes."""
    picture = broker_render.layout(large(seed=seed))
    boxes = picture.boxes
    exchanges, queues = boxes[:5], boxes[5:]
    assert len(boxes) == 25
    for one, other in combinations(boxes, 2):
        apart = one.x + one.width < other.x or other.x + other.width < one.x
        assert apart or one.y + one.height < other.y or other.y + other.height < one.y
    for box in boxes:
        assert 0 <= box.x and box.x + box.width <= picture.width and box.y + box.height <= picture.height
        for first, second in box.lines:
            assert (
                render_primitives._display_width(first) + render_primitives._display_width(second)
            ) * render_primitives.CHAR_WIDTH + 2 * render_primitives.PADDING <= box.width
    left = max(box.x + box.width for box in exchanges)
    right, start = min(box.x for box in queues), min(box.x for box in exchanges)
    for curve in picture.curves:
        numbers = [float(each) for each in re.findall(r"[\d.]+", curve.path)]
        if "dashed" in curve.css_class:
            assert 0 < min(numbers) and numbers[2] < start
        else:
            across = numbers[0:1] + numbers[-6::2]
            assert left <= min(across) and max(across) <= right


def test_svg_escapes_names() -> None:
    root = ElementTree.fromstring(broker_render.svg(large()).encode("utf-8"))
    boxes = root.findall(f"{SVG}g")
    assert len(boxes) == 25 and len(root.findall(f"{SVG}path")) == len(broker_render.layout(large()).curves) >= 40
    names = "".join(title.text or "" for title in root.iter(f"{SVG}title"))
    assert "<&\"'#\\u000a\\u001b[31m]]>--> \\ud800 名前" in names


def test_empty_broker() -> None:
    empty = Topology("shop", (), ())
    assert ElementTree.fromstring(broker_render.svg(empty)).find(f"{SVG}g") is None
    assert broker_render.tree(empty) == "shop\n" and broker_render.mermaid(empty).endswith("flowchart LR\n")


def test_text_and_mermaid_escape_names() -> None:
    """A name cannot move the cursor, end a line or close a label."""
    tree, flowchart = broker_render.tree(large()), broker_render.mermaid(large())
    assert all(char.isprintable() for line in tree.splitlines() for char in line)
    lines = flowchart.splitlines()[4:]
    assert all(line.count('"') == 2 and re.fullmatch(r"    [eq]\d+ ?(\{\{|\[\(|--|-\.).*", line) for line in lines)
    assert all("<" not in line.replace("<br>", "") for line in lines)
