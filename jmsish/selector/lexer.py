"""Split a selector into tokens and evaluate its literals (SQL strings and Java numbers).

The lexer enforces the length and nesting limits in one linear pass, so the parser never sees oversized input.
"""

from __future__ import annotations

import re
from math import inf, isinf
from re import fullmatch
from struct import pack, unpack
from typing import NamedTuple
from unicodedata import category
from unicodedata import name as unicode_name

from jmsish.message.names import IDENTIFIER_PART, IDENTIFIER_START, KEYWORDS
from jmsish.selector.errors import ParseError

LENGTH_LIMIT = 128 * 1024
"""Maximum length of a selector, in characters."""
DEPTH_LIMIT = 100
"""Maximum nesting of parentheses, NOTs and unary signs."""


_OPERANDS = frozenset({"NAME", "NUMBER", "STRING", "TRUE", "FALSE"})

_OPERATORS = {
    "=": "COMPARISON", "<>": "COMPARISON", "<": "COMPARISON", "<=": "COMPARISON", ">": "COMPARISON", ">=": "COMPARISON",
    "+": "PLUS", "-": "MINUS", "*": "STAR", "/": "SLASH", "(": "OPEN", ")": "CLOSE", ",": "COMMA",
}  # fmt: skip

_UNSUPPORTED_OPERATORS = {
    "!=": "unsupported operator '!=': use '<>'",
    "==": "unsupported operator '==': use '='",
    "&&": "unsupported operator '&&': use AND",
    "||": "unsupported operator '||': use OR",
    # Some brokers accept SQL comments and others do not, so the meaning would depend on the broker.
    "--": "'--' starts an SQL comment, and selectors have no comments; separate two signs with a space",
    "/*": "'/*' starts an SQL comment, and selectors have no comments",
}

# Deliberately matches malformed numbers too, so that parse_number can report what is wrong with them.
_NUMBER = r"0[xX][0-9A-Za-z_$.]*|\.?[0-9](?:[eE][+-]?|[0-9A-DF-Za-df-z_$.])*"
_TOKEN = rf"""(?P<space>[ \t\n\r\f\v]+)
    |(?P<WORD>[A-Za-z_$\u0080-\U0010ffff][0-9A-Za-z_$\u0080-\U0010ffff]*)
    |(?P<NUMBER>{_NUMBER})
    |(?P<STRING>'[^']*(?:''[^']*)*'(?!'))
    |(?P<NAME>"[^"]*(?:""[^"]*)*"(?!"))
    |(?P<unsupported>!=|==|&&|\|\||--|/\*)
    |(?P<operator><>|<=|>=|[=<>+\-*/(),])"""


class Token(NamedTuple):
    """A token: its terminal name in the grammar, its text and its offset."""

    type: str
    text: str
    position: int


def tokenize(text: str) -> list[Token]:
    """Return the tokens of ``text``. Raise ParseError for an invalid token or an exceeded limit."""
    if len(text) > LENGTH_LIMIT:
        raise ParseError(f"the selector has {len(text)} characters: the limit is {LENGTH_LIMIT}", LENGTH_LIMIT)
    result = []
    # Compiled on first use to keep `import jmsish` fast; the re module caches it.
    token_at = re.compile(_TOKEN, re.VERBOSE).match
    position, size, depth = 0, len(text), _DepthTracker()
    while position < size:
        match = token_at(text, position)
        if match is None:
            raise _invalid_token(text, position)
        token_type, lexeme = str(match.lastgroup), match[0]
        if token_type != "space":
            token_type = _classify(position, token_type, lexeme)
            depth.enter(token_type, position)
            result.append(Token(token_type, lexeme, position))
        position = match.end()
    return result


def _classify(position: int, token_type: str, lexeme: str) -> str:
    if token_type == "operator":
        return _OPERATORS[lexeme]
    if token_type == "unsupported":
        raise ParseError(_UNSUPPORTED_OPERATORS[lexeme], position)
    if token_type == "WORD":
        if not lexeme.isascii():
            _check_identifier(position, lexeme)
        # Only ASCII words can be keywords: a dotless i also upper-cases to I.
        elif (upper := lexeme.upper()) in KEYWORDS:
            return upper
        return "NAME"
    if token_type in ("STRING", "NAME") and not lexeme.isascii():
        _check_surrogates(position, lexeme)
    return token_type


def _check_identifier(position: int, lexeme: str) -> None:
    for offset, char in enumerate(lexeme):
        if category(char) not in (IDENTIFIER_PART if offset else IDENTIFIER_START):
            char_name = unicode_name(char, "no name")
            raise ParseError(f"U+{ord(char):04X} ({char_name}) is not allowed in an identifier", position + offset)


def _check_surrogates(position: int, lexeme: str) -> None:
    for offset, char in enumerate(lexeme):
        if "\ud800" <= char <= "\udfff":
            raise ParseError(f"unpaired surrogate U+{ord(char):04X}", position + offset)


def _invalid_token(text: str, position: int) -> ParseError:
    char = text[position]
    if char == "'":
        return ParseError("unterminated string: the closing ' is missing", position)
    if char == '"':
        return ParseError('unterminated quoted name: the closing " is missing', position)
    if char == ".":
        return ParseError("unexpected '.': put a name that contains a dot in double quotes", position)
    return ParseError(f"unexpected character {char!r}", position)


class _DepthTracker:
    """Tracks the nesting depth: open parentheses, plus unary operators whose operand is incomplete."""

    __slots__ = ("_after_operand", "_depth", "_levels")

    def __init__(self) -> None:
        self._depth = 0
        self._levels: list[int] = []
        self._after_operand = False

    def enter(self, token_type: str, position: int) -> None:
        if token_type == "OPEN":
            self._levels.append(self._depth)
            self._descend(position)
        elif token_type == "CLOSE":
            if self._levels:
                self._levels.pop()
            self._end_operand()
        elif token_type in _OPERANDS:
            self._end_operand()
        elif token_type in ("NOT", "PLUS", "MINUS") and not self._after_operand:
            self._descend(position)
        # After an operand, NOT and signs are infix (NOT LIKE, IS NOT NULL, a - b) and do not nest.
        self._after_operand = token_type in _OPERANDS or token_type in ("CLOSE", "IS")

    def _end_operand(self) -> None:
        """Close the unary operators seen since the last open parenthesis."""
        self._depth = self._levels[-1] + 1 if self._levels else 0

    def _descend(self, position: int) -> None:
        self._depth += 1
        if self._depth > DEPTH_LIMIT:
            raise ParseError(f"the expression is nested deeper than {DEPTH_LIMIT} levels", position)


LONG_SIZE = 1 << 64
LONG_MAX = (1 << 63) - 1
LONG_MIN_MAGNITUDE = 1 << 63
"""The magnitude of the smallest long. As a literal, it is valid only after a minus sign."""

# No digit can match in two ways. Otherwise a long number with an invalid last character would take quadratic time.
_DECIMAL = r"(0|[1-9][0-9]*)[lL]?"
_HEXADECIMAL = r"0[xX]([0-9a-fA-F]+)[lL]?"
_OCTAL = r"0([0-7]+)[lL]?"
_FLOATING = r"((?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)([fFdD]?)"
_NOT_OCTAL = r"0[0-7]*[89][0-9]*[lL]?"


def parse_string(token: Token) -> str:
    """Return the value of a string literal, in which a quote is escaped by doubling it."""
    return token.text[1:-1].replace("''", "'")


def parse_number(token: Token) -> int | float:
    """Return the value of a numeric literal. The parser must check that 2**63 follows a minus sign."""
    lexeme = token.text
    if match := fullmatch(_DECIMAL, lexeme):
        # Twenty digits cannot fit in a long, and int() takes quadratic time on long input.
        value = int(match[1]) if len(match[1]) < 20 else LONG_SIZE
        if value > LONG_MIN_MAGNITUDE:
            raise ParseError(f"integer does not fit in 64 bits: the maximum is {LONG_MAX}", token.position)
        return value
    if match := fullmatch(_HEXADECIMAL, lexeme):
        return _parse_bit_pattern(token, match[1], 16)
    if match := fullmatch(_OCTAL, lexeme):
        return _parse_bit_pattern(token, match[1], 8)
    if fullmatch(_NOT_OCTAL, lexeme):
        raise ParseError(f"invalid number {lexeme[:40]}: a leading 0 means octal, with digits 0 to 7", token.position)
    if match := fullmatch(_FLOATING, lexeme):
        return _parse_float(token, match[1], match[2])
    raise ParseError(
        f"invalid number {lexeme[:40]}: expected a form such as 57, 7L, 0x1F, 7.5, 7E3 or 1.5f", token.position
    )


def _parse_bit_pattern(token: Token, digits: str, base: int) -> int:
    """Parse a hexadecimal or octal literal as a 64-bit two's complement number, as Java does."""
    digits = digits.lstrip("0") or "0"
    value = int(digits, base) if len(digits) <= 22 else LONG_SIZE
    if value >= LONG_SIZE:
        raise ParseError("integer does not fit in 64 bits", token.position)
    return value - LONG_SIZE if value > LONG_MAX else value


def _parse_float(token: Token, digits: str, suffix: str) -> float:
    value, type_name = float(digits), "double"
    if suffix in ("f", "F"):
        type_name = "float"
        try:
            (value,) = unpack(">f", pack(">f", value))
        except OverflowError:
            value = inf
    if isinf(value):
        raise ParseError(f"number too large for a {type_name}", token.position)
    return value
