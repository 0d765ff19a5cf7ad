"""The transaction coordinator: control links on which clients declare and discharge (AMQP part 4).

A *post* is a message sent in a transaction. A message is *parked* while it waits at a frozen exchange.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from secrets import token_bytes
from typing import Final

from jmsish.broker.links.transactions import ROLLBACK, UNKNOWN_ID, Transaction
from jmsish.codec.conditions import RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.states import ACCEPTED, AmqpError, Declared, DeliveryState, Rejected
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.codec.transactions import Declare, Discharge, decode_control
lazy from jmsish.broker.links.interfaces import LinkHost
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import ReceiverLink

CAPABILITIES: Final = ("amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn")
_CREDIT: Final = 1000
_ID_LENGTH: Final = 16
SETTLE_SECOND: Final = 1
"""The rcv-settle-mode in which the receiver settles only after the sender (AMQP 2.8.3)."""


def allows_outcome(source: object, outcome: str) -> bool:
    """Return whether a sender's source supports an outcome. One that lists none is assumed to support all."""
    return not isinstance(source, Source) or source.outcomes is None or outcome in source.outcomes


def allows_rejected(source: object) -> bool:
    return allows_outcome(source, "amqp:rejected:list")


class ControlLink:
    """A link to the coordinator. Its transactions end when it does (AMQP 4.1)."""

    __slots__ = (
        "_commits_in_store", "_connection", "_deferred_declares", "_held_responses", "_link", "_parked_commits",
        "_transactions", "capabilities", "credit", "ended",
    )  # fmt: skip

    def __init__(self, connection: LinkHost, link: ReceiverLink) -> None:
        self._connection = connection
        self._link = link
        self._transactions: dict[bytes, Transaction] = {}
        self._held_responses: deque[tuple[Delivery, DeliveryState]] = deque()
        """Responses that must wait until the broker has sent the abort of a partly sent message.

        A rollback aborts such a message if it was being delivered within the transaction (AMQP 4.4.3).
        """
        self._parked_commits: dict[Transaction, None] = {}
        """Transactions whose commit waits for messages parked at a frozen exchange."""
        self._commits_in_store = 0
        """The number of commits that wait for the store to sync."""
        self._deferred_declares: list[tuple[Delivery, DeliveryState]] = []
        """Responses to declares that arrived while a commit was waiting for the store. They follow its response."""
        self.ended = False
        """The link is detached, and transfers still in flight are dropped."""
        self.capabilities: tuple[str, ...] = CAPABILITIES
        self.credit = _CREDIT

    def attach(self) -> None:
        """Answer the attach with all of the coordinator's capabilities, regardless of those requested."""
        link = self._link
        link.rcv_settle_mode = link.remote.rcv_settle_mode
        link.attach(source=link.remote_source, target=self._granted_target())
        link.flow(self.credit)

    def _granted_target(self) -> Coordinator | Target:
        return Coordinator(self.capabilities)

    def posted(self, delivery: Delivery) -> None:
        """Handle a declare or discharge."""
        link = self._link
        if link.credit * 2 <= self.credit:
            link.flow(self.credit)
        if delivery.remote_settled:
            # Control messages "MUST NOT be sent settled"; the coordinator detaches (AMQP 4.2, 4.3).
            return self._detach(AmqpError("amqp:not-allowed", "a control message must not be sent settled"))
        if delivery.remote_state is not None:
            return self._detach(AmqpError("amqp:not-allowed", "a control message cannot be part of a transaction"))
        try:
            command = decode_control(delivery.payload)
        except ValueError as error:
            return self._detach(AmqpError("amqp:decode-error", str(error)))
        if isinstance(command, Declare):
            self._declare(delivery, command)
        else:
            self._discharge(delivery, command)

    def _declare(self, delivery: Delivery, command: Declare) -> None:
        if command.global_id is not None:
            # A global id needs distributed transactions (AMQP 4.5.2). The condition must be a transaction error (4.2).
            self._refuse(delivery, AmqpError(UNKNOWN_ID, "global-id is not supported: only local transactions are"))
            return
        limit = self._connection.broker.config.limits.max_transactions
        if limit and len(self._connection.transactions) >= limit:
            text = (
                f"this connection already has {limit} open transactions, which is the limit (limits.max_transactions)"
            )
            self._refuse(delivery, AmqpError(RESOURCE_LIMIT_EXCEEDED, text))
            return
        txn_id = token_bytes(_ID_LENGTH)
        transaction = Transaction(txn_id, self._connection, self)
        self._transactions[txn_id] = self._connection.transactions[txn_id] = transaction
        if self._commits_in_store:
            self._deferred_declares.append((delivery, Declared(txn_id)))
        else:
            self._answer(delivery, Declared(txn_id))

    def _discharge(self, delivery: Delivery, command: Discharge) -> None:
        transaction = self._transactions.pop(command.txn_id, None)
        if transaction is None:
            self.reject_unknown(delivery)
            return
        if self._connection.is_posting(command.txn_id):
            # "It is an error for the controller to attempt to discharge a transaction against which a partial
            # delivery has been posted. Should this happen, the control link MUST be terminated" (4.4.1).
            self._transactions[command.txn_id] = transaction
            return self._detach(AmqpError(ROLLBACK, "the transaction was discharged during an incomplete transfer"))
        del self._connection.transactions[command.txn_id]
        if transaction.parked and not command.fail and transaction.failure is None:
            self._parked_commits[transaction] = None
            transaction.resume = lambda: self._discharge_now(delivery, command, transaction)
            return
        self._discharge_now(delivery, command, transaction)

    def reject_unknown(self, delivery: Delivery) -> None:
        """Respond to the discharge of an unknown transaction (AMQP 4.3)."""
        self._refuse(delivery, AmqpError(UNKNOWN_ID, "this control link has no such transaction"))

    def _discharge_now(self, delivery: Delivery, command: Discharge, transaction: Transaction) -> None:
        """Commit or roll back a transaction that no longer has to wait for parked messages."""
        self._parked_commits.pop(transaction, None)
        self._connection.schedule_output()
        settlement = self._connection.broker.settlement
        failure = None if command.fail else transaction.commit_error()
        if transaction.routed and not command.fail:
            transaction.count_unroutable()
        store = self._connection.broker.store
        if failure is not None:
            transaction.log_rollback(str(failure))
            transaction.roll_back(settlement)
            self._refuse(delivery, failure)
        elif command.fail:
            transaction.roll_back(settlement)
            self._answer(delivery, ACCEPTED)
        elif store is not None and (self._commits_in_store or store.is_affected_by(transaction)):
            self._commits_in_store += 1
            store.commit(transaction, partial(self._stored, delivery, transaction))
        else:
            transaction.commit(settlement)
            self._confirm_commit(delivery, transaction)

    def _stored(self, delivery: Delivery, transaction: Transaction, error: str | None) -> None:
        self._commits_in_store -= 1
        if self.ended:
            return
        if error is None:
            self._confirm_commit(delivery, transaction)
        else:
            self._refuse(delivery, AmqpError(ROLLBACK, error))
        responses, self._deferred_declares = self._deferred_declares, []
        for response in () if self.ended else responses:
            self._answer(*response)

    def _confirm_commit(self, delivery: Delivery, transaction: Transaction) -> None:
        self._answer(delivery, ACCEPTED)
        # Send the final outcome of each post that is still unsettled (AMQP 4.4.4.1). The discharge response goes first,
        # because some clients treat the next disposition as that response, regardless of its delivery id.
        for posted, outcome in transaction.deliveries:
            if not posted.remote_settled and not posted.link.writing_stopped:
                posted.link.session.disposition(posted, outcome, settled=False)

    def _answer(self, delivery: Delivery, outcome: DeliveryState) -> None:
        if self._held_responses or self._connection.is_aborting():
            # "If the discharge indicates the failure of the transaction the resource MUST abort or complete sending the
            # remainder of the message before completing the discharge" (4.4.3).
            if not self._held_responses:
                self._connection.held_control_links.append(self)
            self._held_responses.append((delivery, outcome))
            return
        self._connection.flush_dispositions(self._link.session)
        mode = self._link.rcv_settle_mode if delivery.rcv_settle_mode is None else delivery.rcv_settle_mode
        self._link.session.disposition(delivery, outcome, settled=mode != SETTLE_SECOND)

    def resume(self) -> None:
        """Retry the responses that waited for a transfer to be aborted."""
        held, self._held_responses = self._held_responses, deque()
        for delivery, outcome in held:
            if not self.ended:
                self._answer(delivery, outcome)

    def _refuse(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject a control message, or detach with the error if the source does not support ``rejected``."""
        if allows_rejected(self._link.remote_source):
            self._answer(delivery, Rejected(error))
        else:
            self._detach(error)

    def refuse_oversize(self, delivery: Delivery, error: AmqpError) -> None:
        """Reject an oversize control message. The size limit applies to this link like any other."""
        if not delivery.remote_settled and allows_rejected(self._link.remote_source):
            self._link.session.disposition(
                delivery, Rejected(error), settled=self._link.rcv_settle_mode != SETTLE_SECOND
            )
        self._detach(error)

    def _detach(self, error: AmqpError) -> None:
        self._link.detach(closed=True, error=error)
        self.lost(f"the control link was ended: {error}")

    def terminate(self, error: AmqpError) -> None:
        """End the control link after a protocol violation in one of its transactions."""
        self._detach(error)

    def detached(self, closed: bool) -> None:
        """Handle the peer's detach, which rolls back all open transactions (AMQP 4.1)."""
        self._link.detach(closed=closed)
        self.lost("the control link was detached")

    def lost(self, reason: str) -> None:
        """Roll back all transactions. A control link cannot be resumed, even after a non-closing detach."""
        self.ended = True
        owned, self._transactions = self._transactions, {}
        settlement = self._connection.broker.settlement
        for txn_id, transaction in owned.items():
            del self._connection.transactions[txn_id]
            transaction.log_rollback(reason)
            transaction.roll_back(settlement)
        waiting, self._parked_commits = self._parked_commits, {}
        for transaction in waiting:
            transaction.log_rollback(reason)
            transaction.roll_back(settlement)
