"""The applications that the loss matrix runs, all with default connection options.

To cover another API, add an entry to one of the two tables:

- A worker is a context manager that processes a `Pipeline` in the background until the block ends. It yields True if
  it uses transactions, in which case duplicates are failures too.
- A sender sends bodies to a queue and yields those that it was told had been sent.
"""

import faulthandler
import logging
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import jmsish
from tests.interop.loss.pipeline import Pipeline, PoisonError
from tests.interop.support import TIMEOUT
from tests.support.app import blocking_api

RETRY_DELAY = 0.2


def _open_safest_session(connection, server):
    if server.transactions:
        return connection.create_session(transacted=True)
    return connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)


def _create_send(session, queue, anonymous):
    if anonymous:
        return partial(session.create_producer().send, destination=queue)
    return session.create_producer(queue).send


@contextmanager
def receive_loop(pipeline, *, anonymous=False):
    """Receive, send and commit. Without transactions, acknowledge after the send."""
    transacted = pipeline.server.transactions
    stopping = threading.Event()

    def process(session):
        send = _create_send(session, pipeline.target, anonymous)
        consumer = session.create_consumer(pipeline.source)
        while not stopping.is_set():
            try:
                if (message := consumer.receive(timeout=0.05)) is not None:
                    send(pipeline.handle(message.body))
                    session.commit() if transacted else message.acknowledge()
            except PoisonError:
                session.rollback() if transacted else session.recover()
            except jmsish.JMSError as error:
                pipeline.report(error)
                session.rollback() if transacted else session.recover()
                stopping.wait(RETRY_DELAY)

    def run():
        try:
            with jmsish.connect(pipeline.url) as connection:
                process(_open_safest_session(connection, pipeline.server))
        except jmsish.JMSError as error:
            pipeline.report(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield transacted
    finally:
        stopping.set()
        thread.join(TIMEOUT)
    assert not thread.is_alive(), "the worker did not stop"


@contextmanager
def listener(pipeline, *, raise_on_poison=False):
    """Send from a message listener in AUTO mode, where an exception causes redelivery.

    By default a poison message is recovered instead, which avoids the back-off after repeated exceptions.
    """

    def on_message(message):
        try:
            send(pipeline.handle(message.body))
        except PoisonError:
            if raise_on_poison:
                raise
            session.recover()
        except jmsish.JMSError as error:
            pipeline.report(error)
            time.sleep(RETRY_DELAY)
            raise

    with jmsish.connect(pipeline.url) as connection:
        session = connection.create_session()
        try:
            send = session.create_producer(pipeline.target).send
            session.create_consumer(pipeline.source).listener = on_message
        except jmsish.JMSError as error:
            pipeline.report(error)
        yield False


@contextmanager
def managed_worker(pipeline, *, api, batch_size=1):
    """Use `Worker`. Its log records, other than those about a poison message, count as reported errors."""

    def report(record):
        error = record.exc_info and record.exc_info[1]
        if isinstance(error, jmsish.JMSError) and pipeline.source.name in record.getMessage():
            pipeline.report(error)
        return True

    def handle(body: str, context):
        context.send(pipeline.target, pipeline.handle(body))

    pipeline.dead_letter = pipeline.server.create_queue()
    with blocking_api(api) as app, ExitStack() as stack:
        logger = logging.getLogger("jmsish.app")
        logger.addFilter(report)
        stack.callback(logger.removeFilter, report)
        worker = app.Worker(pipeline.url)
        worker.listener(pipeline.source, backoff=0.05, dead_letter=pipeline.dead_letter, batch_size=batch_size)(handle)
        with worker:
            yield pipeline.server.transactions


WORKERS = {
    "loop": receive_loop,
    "loop-anonymous": partial(receive_loop, anonymous=True),
    "listener": listener,
    "Worker": partial(managed_worker, api="sync"),
    "aio-Worker-batches": partial(managed_worker, api="aio", batch_size=4),
    "Worker-auto": partial(managed_worker, api="sync", batch_size="auto"),
}


@contextmanager
def running_workers(server, url):
    """Run every worker on its own pipeline. Yield the pipelines, and audit them when the block ends."""
    pipelines = {name: Pipeline(server, url=url, name=name) for name in WORKERS}
    with ExitStack() as stack:
        transacted = {name: stack.enter_context(WORKERS[name](pipelines[name])) for name in WORKERS}
        try:
            yield list(pipelines.values())
        except AssertionError:
            print(*pipelines.values(), server.log_tail(), sep="\n")
            faulthandler.dump_traceback(sys.__stderr__)  # Shows where a stalled worker is waiting.
            raise
    for name, pipeline in pipelines.items():
        audit = pipeline.audit()
        print(f"{len(audit.processed)} processed, {len(audit.duplicates)} duplicates; {pipeline}")
        assert not (transacted[name] and audit.duplicates), name


def send_blocking(server, queue, bodies, *, anonymous=False):
    with jmsish.connect(server.url) as connection:
        send = _create_send(connection.create_session(), queue, anonymous)
        for body in bodies:
            send(body)
            yield body


def send_with_callback(server, queue, bodies):
    outcomes = []
    with suppress(jmsish.JMSError), jmsish.connect(server.url) as connection:
        send = _create_send(connection.create_session(), queue, anonymous=True)
        for body in bodies:
            send(body, on_completion=lambda message, error: outcomes.append((message.body, error)))
    yield from (body for body, error in outcomes if error is None)


def send_batches(server, queue, bodies):
    """Commit every four messages, so that a queue fills up in the middle of a transaction."""
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        send = _create_send(session, queue, anonymous=True)
        for start in range(0, len(bodies), 4):
            batch = bodies[start : start + 4]
            for body in batch:
                send(body)
            session.commit()
            yield from batch


def send_with_template(server, queue, bodies, *, api):
    with blocking_api(api) as app, app.JMSTemplate(server.url) as jms:
        for body in bodies:
            jms.send(queue, body)
            yield body


def send_template_batches(server, queue, bodies):
    with jmsish.JMSTemplate(server.url) as jms:
        for start in range(0, len(bodies), 4):
            with jms.transaction() as transaction:
                for body in bodies[start : start + 4]:
                    transaction.send(queue, body)
            yield from bodies[start : start + 4]


SENDERS = {
    "JMSTemplate": partial(send_with_template, api="sync"),
    "aio-JMSTemplate": partial(send_with_template, api="aio"),
    "blocking": send_blocking,
    "blocking-anonymous": partial(send_blocking, anonymous=True),
    "callback": send_with_callback,
}
