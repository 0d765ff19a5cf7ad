"""Topic patterns, and a trie that finds all patterns matching a routing key.

Keys and patterns consist of dot-separated words, which may be empty. A word ``*`` matches exactly one word and ``#``
matches zero or more. Inside a longer word both are ordinary characters.

The trie is immutable: adding or removing a pattern returns a new trie that shares all but one path with the old one.
Lookup follows all branches at once, word by word, without backtracking. A pattern therefore costs at most its own
length per word of the key, however many ``#`` it contains.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from jmsish.broker.common.persistent_map import PersistentMap

ONE: Final = "*"
ANY: Final = "#"
MAX_WORDS: Final = 256
"""Most words in a pattern or key. The limit bounds the cost of matching hostile input."""


def words_of(key: str) -> list[str]:
    """Split a key or pattern. The empty string is one empty word."""
    return key.split(".")


def normalised(pattern: str) -> str:
    """Return the canonical form of a pattern, which matches the same keys.

    In each run of consecutive wildcards, all ``#`` are merged into one, which is moved to the end of the run. For
    example, ``a.#.*.#`` becomes ``a.*.#``.

    Raises:
        ValueError: The pattern has more than 256 words.
    """
    words = words_of(pattern)
    if len(words) > MAX_WORDS:
        raise ValueError(f"a pattern has at most {MAX_WORDS} words; this one has {len(words)}")
    result: list[str] = []
    pending = False
    for word in words:
        if word == ANY:
            pending = True
            continue
        if pending and word != ONE:
            result.append(ANY)
            pending = False
        result.append(word)
    if pending:
        result.append(ANY)
    return ".".join(result)


class Node[T]:
    """An immutable trie node: the items whose pattern ends here, and the children for words, ``*`` and ``#``."""

    __slots__ = ("any", "items", "one", "words")

    def __init__(
        self,
        own_items: tuple[T, ...] = (),
        words: PersistentMap[Node[T]] | None = None,
        one: Node[T] | None = None,
        any: Node[T] | None = None,
    ) -> None:
        self.items = own_items
        self.words = words
        self.one = one
        self.any = any

    @property
    def is_empty(self) -> bool:
        return not (self.items or self.words or self.one or self.any)

    def child(self, word: str) -> Node[T] | None:
        if word == ONE:
            return self.one
        if word == ANY:
            return self.any
        return None if self.words is None else self.words.get(word)

    def with_child(self, word: str, child: Node[T] | None) -> Node[T]:
        """Return a copy with the child for ``word`` replaced, or removed if ``child`` is None."""
        if word == ONE:
            return Node(self.items, self.words, child, self.any)
        if word == ANY:
            return Node(self.items, self.words, self.one, child)
        words = self.words
        if child is not None:
            words = (PersistentMap() if words is None else words).put(word, child)
        elif words is not None:
            words = words.without(word)
        return Node(self.items, words if words is not None and words.size else None, self.one, self.any)

    def with_items(self, own_items: tuple[T, ...]) -> Node[T]:
        return Node(own_items, self.words, self.one, self.any)


def with_item[T](root: Node[T], pattern: str, item: T) -> Node[T]:
    """Return the trie with an item added under a normalised pattern."""
    path, node = _path(root, words_of(pattern))
    return _rebuild_path(path, node.with_items((*node.items, item)))


def without_item[T](root: Node[T], pattern: str, item: T) -> Node[T]:
    """Return the trie without an item under a normalised pattern, pruning empty branches."""
    return _removed(root, words_of(pattern), item)


def _removed[T](root: Node[T], words: list[str], item: T) -> Node[T]:
    path, node = _path(root, words)
    own_items = node.items
    position = own_items.index(item)
    return _rebuild_path(path, node.with_items(own_items[:position] + own_items[position + 1 :]))


def without_items[T](root: Node[T], items: Iterable[tuple[str, T]]) -> Node[T]:
    """Return the trie without the given (normalised pattern, item) pairs, copying each node once."""
    return _without(root, [(words_of(pattern), item) for pattern, item in items], 0)


def _without[T](node: Node[T], items: list[tuple[list[str], T]], depth: int) -> Node[T]:
    if len(items) == 1:
        ((words, item),) = items
        return _removed(node, words[depth:], item)
    removed_ids: set[int] = set()
    by_word: dict[str, list[tuple[list[str], T]]] = {}
    for words, item in items:
        if len(words) == depth:
            removed_ids.add(id(item))
        else:
            by_word.setdefault(words[depth], []).append((words, item))
    own_items = tuple(item for item in node.items if id(item) not in removed_ids) if removed_ids else node.items
    children: dict[str, Node[T] | None] = {}
    for word, group in by_word.items():
        child = node.child(word)
        assert child is not None
        child = _without(child, group, depth + 1)
        children[word] = None if child.is_empty else child
    one, any = children.pop(ONE, node.one), children.pop(ANY, node.any)
    remaining = node.words if node.words is None or not children else node.words.changed(children)
    return Node(own_items, remaining if remaining is not None and remaining.size else None, one, any)


def _path[T](root: Node[T], words: list[str]) -> tuple[list[tuple[Node[T], str]], Node[T]]:
    path = []
    node = root
    for word in words:
        path.append((node, word))
        node = node.child(word) or Node()
    return path, node


def _rebuild_path[T](path: list[tuple[Node[T], str]], node: Node[T]) -> Node[T]:
    for parent, word in reversed(path):
        node = parent.with_child(word, None if node.is_empty else node)
    return node


def find_matches[T](root: Node[T], key: str) -> list[T]:  # hot path: runs for every key that is not cached
    """Return each item whose pattern matches the key, once.

    For each word of the key, the search advances all nodes that match the key so far. A node has one parent, so an
    ordinary node cannot be reached twice for the same word. A ``#`` node is reached whenever its parent is, and stays
    active for all later words, so ``seen`` keeps it from being added twice. The search relies on normalised patterns,
    which never have two ``#`` in a row.
    """
    current = [root]
    hash_nodes: list[Node[T]] = []
    seen: set[int] = set()
    if root.any is not None:
        seen.add(id(root.any))
        hash_nodes.append(root.any)
    for word in key.split("."):
        following = []
        for node in current + hash_nodes if hash_nodes else current:
            words = node.words
            if words is not None:
                child = words.buckets[hash(word) & words.mask].get(word)
                if child is not None:
                    following.append(child)
            if node.one is not None:
                following.append(node.one)
        current = following
        for node in current:
            branch = node.any
            if branch is not None and id(branch) not in seen:
                seen.add(id(branch))
                hash_nodes.append(branch)
        if not current and not hash_nodes:
            return []
    if not hash_nodes and len(current) == 1:
        return list(current[0].items)
    return [item for node in current + hash_nodes for item in node.items]


def has_too_many_words(key: str) -> bool:
    """Return whether a key exceeds the word limit. Such keys are never looked up."""
    return len(key) >= MAX_WORDS and key.count(".") >= MAX_WORDS


def matcher(pattern: str) -> Callable[[str], bool]:
    """Return a predicate for one pattern. Overlong keys never match. Raise ``ValueError`` for an invalid pattern."""
    root: Node[bool] = with_item(Node(), normalised(pattern), True)
    return lambda key: not has_too_many_words(key) and bool(find_matches(root, key))


def covers(pattern: str, other: str) -> bool:
    """Return whether ``pattern`` matches every key that ``other`` matches.

    The test is conservative: if both patterns mix wildcards, it may return False although the answer is True. ``other``
    is matched as if it were a key, except that a ``#`` in it is matched only by ``#``, and a ``*`` only by ``*`` or
    ``#``.
    """
    steps = words_of(pattern)
    reached = _after_hashes(steps, {0})
    for word in words_of(other):
        following = set()
        for position in reached:
            step = steps[position] if position < len(steps) else None
            if step == ANY:
                following.add(position)
            elif word != ANY and step in (ONE, word):
                following.add(position + 1)
        reached = _after_hashes(steps, following)
    return len(steps) in reached


def _after_hashes(steps: list[str], reached: set[int]) -> set[int]:
    """Extend a set of pattern positions with those reachable by matching ``#`` to no word."""
    positions = set(reached)
    for position in sorted(reached):
        while position < len(steps) and steps[position] == ANY:
            position += 1
            positions.add(position)
    return positions


def has_wildcard(key: str) -> bool:
    """Return whether any word of the key is ``*`` or ``#``."""
    return (ONE in key or ANY in key) and any(word in (ONE, ANY) for word in words_of(key))
