"""Scripts the `rabbitmq` emulation, which follows 4.2, to answer as RabbitMQ 4.3 does.

On a real 4.3, `tests/interop/test_rabbitmq_emulation.py` compares the two, down to each delivery's header.
"""

from contextlib import ExitStack, contextmanager
from dataclasses import replace
from unittest.mock import patch

from jmsish.broker.common.annotations import annotated
from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import TEMPORARY
from jmsish.broker.emulation import products, rabbitmq, rabbitmq_arguments
from jmsish.broker.emulation.rabbitmq_delivery import RabbitMQLink, RabbitMQSettlement
from jmsish.broker.emulation.rabbitmq_messages import as_delivered
from jmsish.broker.emulation.rabbitmq_queue import RabbitMQQueue, declaration_of
from jmsish.broker.queues.entries import History
from jmsish.broker.queues.settlement import TOO_MANY_ATTEMPTS, Settlement
from jmsish.codec.conditions import INVALID_FIELD
from jmsish.codec.states import Modified, Released
from jmsish.types import Long

VERSION = "4.3.5"

_check_terminus = rabbitmq.RabbitMQConnection._check_terminus
_purge = RabbitMQQueue.purge


@contextmanager
def scripted_4_3():
    """Make the brokers with `profile="rabbitmq"` that run within this block behave like 4.3."""
    emulation = replace(products.EMULATIONS["rabbitmq"], version=VERSION, priority_levels=10)
    changes = [
        patch.object(products, "EMULATIONS", {**products.EMULATIONS, "rabbitmq": emulation}),
        patch.object(RabbitMQSettlement, "apply", _apply_outcome),
        patch.object(RabbitMQLink, "_mark_returns", _mark_returns),
        patch.object(RabbitMQQueue, "read_delivery_count", _read_delivery_count),
        patch.object(RabbitMQQueue, "purge", _purge_with_held_letters),
        patch.object(rabbitmq.RabbitMQConnection, "_check_terminus", _refuse_version_1),
        patch.object(RabbitMQSettlement, "apply_default", _apply_default),
        patch.dict(rabbitmq_arguments._VALUES, {"x-queue-mode": str}),
    ]
    with ExitStack() as stack:
        for change in changes:
            stack.enter_context(change)
        yield


def mark_after_crash(embedded_broker, queue):
    """Give each waiting message of a classic queue the count that it has after an unclean restart."""
    for _, history in embedded_broker._core.nodes.queues[queue].messages(acquired=False):
        history.count = 1


def _apply_outcome(settlement, consumer, entry, outcome):
    """Compare the failures with the limit at every return, including those that a dead letter has brought."""
    if not isinstance(outcome, (Released, Modified)):
        return Settlement.apply(settlement, consumer, entry, outcome)
    queue, history = consumer.queue, entry.ensure_history()
    history.attempts += 1
    history.count += isinstance(outcome, Modified) and bool(outcome.delivery_failed)
    if 0 < queue.settings.max_delivery_attempts <= history.count:
        settlement.mark_dead(queue, entry, TOO_MANY_ATTEMPTS, None)
        return True
    keeps_annotations = isinstance(outcome, Modified) and not declaration_of(queue).is_classic
    clean = Modified(message_annotations=outcome.message_annotations if keeps_annotations else None)
    return Settlement.apply(settlement, consumer, entry, clean)


def _apply_default(settlement, consumer, entry, default, *, seen):
    _apply_outcome(settlement, consumer, entry, Modified(delivery_failed=True))


def _mark_returns(link, entry):
    history, payload = entry.history or History(), entry.payload
    returns = history.attempts or history.count
    if returns and not link.queue.declaration.is_classic:
        counts = {"x-acquired-count": returns, "x-delivery-count": history.count}
        payload = annotated(payload, {name: Long(count) for name, count in counts.items() if count})
    return as_delivered(payload, history.count, was_returned=bool(returns))


def _read_delivery_count(queue, entry):
    """A classic queue counts too."""
    return 0 if entry.history is None else entry.history.count


def _purge_with_held_letters(queue):
    return _purge(queue) + queue.purge_delayed()


def _refuse_version_1(connection, terminus):
    address = terminus.address
    is_own = terminus.dynamic or address in (None, "/management") or address.startswith(TEMPORARY)
    if not (is_own or address.startswith(("/queues/", "/exchanges/"))):
        raise Rejection(INVALID_FIELD, f'Attach refused: {{amqp_address_v1_not_permitted,{{utf8,<<"{address}">>}}}}')
    _check_terminus(connection, terminus)
