"""Who may come in: what a connection is offered to prove itself with, and who decides about it.

Theory of operation.  What is offered follows from four things: whether anything is configured that could tell people
apart (users, a file of them, an authenticator), what TLS has shown, whether others can read the wire, and what the
configuration allows.

    ===============================  =================================================================================
    inside the process (``vm://``)   PLAIN and ANONYMOUS; every name is believed
    nothing configured               the same, and EXTERNAL; where a certificate was shown EXTERNAL alone
    users                            the SCRAM mechanisms that all users can use, and PLAIN
    an authenticator                 OAUTHBEARER and XOAUTH2; without users PLAIN too
    ===============================  =================================================================================

Where others can read the wire (no TLS, and the peer is not this machine) those that send the secret itself are left
out, PLAIN, OAUTHBEARER and XOAUTH2, unless ``allow_cleartext`` says otherwise. Nobody is told whether there is a user
of some name: an unknown one gets the same answer as a wrong password, after the same work.

What takes time, a key to derive or the authenticator of the program, is a question
(:data:`~jmsish.sasl.negotiation.Question`) that the driver asks with no lock held.

Between what SASL found out about a peer and its being told: who decides, when it is said, what is noted of it.

Who a client's certificate says it is. The certificate is verified already, and comes as ``getpeercert`` gives it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

from jmsish.broker.config.credentials import User, Users
from jmsish.broker.security.throttle import crowd_of
from jmsish.sasl.mechanisms import CONTROL, REFUSED, TRY_LATER, Question, Verdict
from jmsish.sasl.negotiation import SaslServer
from jmsish.sasl.oauth import TOKEN_MECHANISMS, AskToken

if TYPE_CHECKING:
    from jmsish.engine.native.connection import Engine


COMMON_NAME: Final = "common-name"
SUBJECT: Final = "subject"
IDENTITIES: Final = (COMMON_NAME, SUBJECT, "email", "dns", "uri")
"""The common name, the whole subject (RFC 4514), or the first subject alternative name of a kind."""

_ALTERNATIVES: Final = {"email": "email", "dns": "DNS", "uri": "URI"}

_SHORT: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "userId": "UID",
}
"""The short names of RFC 4514, 3; others are written as OpenSSL calls them."""


def identity_of(certificate: Mapping[str, Any], kind: str) -> str | None:
    """The name of who shows this certificate; None where it has none of that kind.

    Of several common names it is the last, the most specific one; a name with a NUL or another control character in it
    is none.
    """
    if kind == SUBJECT:
        found = subject_text(certificate)
    elif kind == COMMON_NAME:
        parts = [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
        found = parts[-1] if parts else ""
    else:
        wanted = _ALTERNATIVES[kind]
        found = next((value for key, value in certificate.get("subjectAltName", ()) if key == wanted), "")
    return found if found and not CONTROL.search(found) else None


def subject_text(certificate: Mapping[str, Any]) -> str:
    """The subject as RFC 4514 writes it, the most specific part first: ``CN=alice,OU=Sales,O=Example,C=DE``."""
    parts = [
        "+".join(f"{_SHORT.get(key, key)}={_escaped(value)}" for key, value in part)
        for part in certificate.get("subject", ())
    ]
    return ",".join(reversed(parts))


def _escaped(value: str) -> str:
    """RFC 4514, 2.4: what would be read as something else stands behind a backslash."""
    text = "".join(f"\\{letter}" if letter in '"+,;<>\\' else letter for letter in value)
    if text.startswith(("#", " ")):
        text = "\\" + text
    if text.endswith(" ") and len(value) > 1:
        text = text[:-1] + "\\ "
    return text


_log = logging.getLogger("jmsish.broker")

CROWDED: Final = Verdict(None, code=TRY_LATER, reason="too many attempts from its host are waiting already")


class Guest(Protocol):
    """What is asked of the connection."""

    engine: Engine
    is_trusted: bool
    peer: str

    @property
    def broker(self) -> Any:
        """The broker, or the router: its clock, what it asks, and whom it slows down."""

    @property
    def closed(self) -> bool:
        """Nothing more is read or written."""

    def work(self) -> None:
        """Do what the engine has seen since."""


class Login:
    """The login of one connection, which does not keep this: whoever has something to say makes one."""

    __slots__ = ("_connection",)

    def __init__(self, connection: Guest) -> None:
        self._connection = connection

    @property
    def crowd(self) -> str:
        """Whose attempts these are: those of a host; of nobody, inside the process."""
        connection = self._connection
        return "" if connection.is_trusted else crowd_of(connection.peer)

    def asked(self, question: Question) -> None:
        """The exchange waits for this: the driver asks it, with nothing held."""
        if self._is_crowded():
            self.judged(CROWDED)
        else:
            self._connection.broker.questions.append((self._connection, question))

    def answered(self, answer: bytes | Verdict) -> None:
        """What the question came to."""
        if isinstance(answer, Verdict):
            self.judged(answer)
        else:
            self._tell(answer)

    def judged(self, verdict: Verdict) -> None:
        """Say it, or have it said after a while where the host of the peer has failed before."""
        connection = self._connection
        if connection.closed:
            return
        broker = connection.broker
        due = now = broker.now()
        if self._is_crowded():
            verdict = CROWDED
        elif not connection.is_trusted and verdict.code == REFUSED:
            due = broker.slowing.judged(self.crowd, verdict.identity is not None, now)
        if verdict.identity is None:
            # The name that was tried is not told: people type passwords there.
            more = broker.told.more("login", now)
            if more is not None:
                _log.warning("a login from %s is refused: %s%s", connection.peer, verdict.reason, more)
        if due > now:
            broker.remind(due, _Held(self, verdict))
        else:
            self._tell(verdict)

    def _is_crowded(self) -> bool:
        connection = self._connection
        broker = connection.broker
        return not connection.is_trusted and broker.slowing.is_crowded(self.crowd, broker.now())

    def _tell(self, answer: bytes | Verdict) -> None:
        self._connection.engine.decide(answer)
        self._connection.work()


class _Held:
    """An answer that is held back."""

    __slots__ = ("_login", "_verdict")

    def __init__(self, login: Login, verdict: Verdict) -> None:
        self._login = login
        self._verdict = verdict

    def on_time(self, now: float) -> None:
        self._login._tell(self._verdict)


ANONYMOUS: Final = "anonymous"
"""Who comes in without a name."""


@dataclass(frozen=True, slots=True)
class AuthenticationConfig:
    """The section ``[authentication]``."""

    users_file: str = ""
    """The path of a file of users (``jmsish user``); it is read again when it changes."""
    mechanisms: tuple[str, ...] | None = None
    """The mechanisms that may be offered, in this order; None: all that fit."""
    allow_cleartext: bool = False
    """Whether passwords and tokens may be asked for where others can read them."""
    certificate_identity: str = COMMON_NAME
    """What of a client's certificate is its name."""


class Authentication:
    """Knows the users of one broker, and what to ask of each connection."""

    def __init__(
        self, config: AuthenticationConfig, users: Mapping[str, User], authenticator: AskToken | None = None
    ) -> None:
        self.config = config
        self._configured = users
        self._users = Users(users)
        self._seed: bytes | None = None  # of what has been said to unknown names
        self._authenticator = authenticator
        self.is_required = bool(users or config.users_file or authenticator)
        """Whether there is anything that tells people apart: an empty file of users lets nobody in, not everybody."""

    def take_file(self, users: Mapping[str, User]) -> None:
        """The users of the file, from now on; one of the configuration comes before one of the same name there."""
        self._users = Users({**users, **self._configured}, self._seed)

    def offer(
        self,
        *,
        trusted: bool,
        identity: str | None = None,
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
    ) -> SaslServer:
        """What a connection is asked.

        ``identity`` is a name that needs no proof, ``certificate`` what TLS has verified of the peer, as
        ``ssl.SSLSocket.getpeercert`` gives it; ``exposed`` says that others can read what is sent.
        """
        users = self._users
        self._seed = users.seed
        if certificate:
            identity = users.certified(identity_of(certificate, self.config.certificate_identity))
        open_to_all = trusted or not (self.is_required or certificate)
        offered = ["EXTERNAL"] if identity is not None else []
        if open_to_all:
            offered += ["PLAIN", "ANONYMOUS"]
        else:
            guarded = exposed and not self.config.allow_cleartext
            offered += [name for name in self._proofs(users) if not (guarded and name in _REVEALING)]
        if self.config.mechanisms is not None and not trusted:
            offered = [name for name in self.config.mechanisms if name in offered]
        return SaslServer(
            offered,
            _Asked(users, identity, open_to_all).authenticate,
            token=self._authenticator,
            token_plain=not (open_to_all or users),
            scram=users.find,
            prepare=users.prepare,
            allow_no_sasl=open_to_all and (self.config.mechanisms is None or trusted),
            judged=True,
        )

    def _proofs(self, users: Users) -> list[str]:
        """The mechanisms by which somebody can prove a name here."""
        if not self.is_required:
            return []
        proofs = [*users.mechanisms]
        if self._authenticator is not None:
            proofs += TOKEN_MECHANISMS
        if users or self._authenticator is not None:
            proofs.append("PLAIN")
        return proofs


_REVEALING: Final = frozenset(("PLAIN", *TOKEN_MECHANISMS))


@dataclass(frozen=True, slots=True)
class _Asked:
    """The decision about one connection."""

    users: Users
    identity: str | None
    open_to_all: bool

    def authenticate(
        self, mechanism: str, username: str | None, password: str | None
    ) -> str | Callable[[], str | None] | None:
        """See :data:`jmsish.sasl.mechanisms.Authenticate`."""
        if mechanism == "EXTERNAL":
            return self.identity if username in (None, self.identity) else None
        if mechanism == "ANONYMOUS":
            return ANONYMOUS if self.open_to_all else None
        if self.open_to_all:
            # Every name is believed that can be one: it is told to logs and terminals.
            return None if CONTROL.search(username or "") else username or ANONYMOUS
        return self.users.check(username or "", password or "")
