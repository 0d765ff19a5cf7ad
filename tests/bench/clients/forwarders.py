"""Programs that forward a backlog from one queue to another, for `tests.bench.forwarding`.

Each publishes persistently and acknowledges an input only after the broker has confirmed its output. The process reads
one `Job` as a JSON line, fills the source queue and forwards it. It prints the time when it handles the job's first
and last measured messages, and ends, with its children, at the end of its input.
"""

import asyncio
import json
import os
import signal
import sys
import threading
import time
from dataclasses import dataclass
from queue import SimpleQueue


@dataclass(frozen=True)
class Job:
    library: str
    setting: int | str
    """The batch size for jmsish and Qpid JMS, and the concurrency for the others."""
    port: int
    delayed_port: int
    source: str
    target: str
    total: int
    first: int
    last: int

    def bodies(self):
        return (body(number) for number in range(self.total))

    def mark(self, content):
        if int(content[:8]) in (self.first, self.last):
            os.write(1, b"%f\n" % time.monotonic())  # Celery replaces sys.stdout


def body(number):
    """Return 100 bytes that begin with the number."""
    return b"%08d" % number + b"x" * 92


def url(port):
    return f"amqp://127.0.0.1:{port}"


def fill_with_jmsish(job):
    import jmsish

    with jmsish.connect(url(job.port)) as connection:
        producer = connection.create_session().create_producer(job.source)
        outcomes = SimpleQueue()
        for content in job.bodies():
            producer.send(content, on_completion=lambda message, error: outcomes.put(error))
        for _ in range(job.total):
            if error := outcomes.get():
                raise error


def run_jmsish(job):
    import jmsish

    fill_with_jmsish(job)
    worker = jmsish.Worker(url(job.delayed_port))

    @worker.listener(job.source, batch_size=job.setting)
    def forward(content: bytes, context):
        job.mark(content)
        context.send(job.target, content)

    worker.run()


def fill_with_pika(job, contents, declare=True):
    import pika

    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", job.port)) as connection:
        channel = connection.channel()
        for queue in (job.source, job.target):
            channel.queue_declare(queue, durable=True, passive=not declare)
        for content in contents:
            channel.basic_publish("", job.source, content, pika.BasicProperties(delivery_mode=2))
        while channel.queue_declare(job.source, passive=True).method.message_count < job.total:
            time.sleep(0.01)


def run_pika(job):
    import pika

    fill_with_pika(job, job.bodies())
    persistent = pika.BasicProperties(delivery_mode=2)
    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", job.delayed_port)).channel()
    channel.confirm_delivery()
    channel.basic_qos(prefetch_count=10)
    for method, _, content in channel.consume(job.source):
        job.mark(content)
        channel.basic_publish("", job.target, content, persistent, mandatory=True)
        channel.basic_ack(method.delivery_tag)


def run_faststream(job):
    from faststream import FastStream
    from faststream.rabbit import Channel, RabbitBroker, RabbitQueue

    fill_with_pika(job, job.bodies())
    channel = Channel(prefetch_count=2 * job.setting, publisher_confirms=True)
    broker = RabbitBroker(url(job.delayed_port), logger=None, default_channel=channel)
    # FastStream handles all prefetched messages at once. A prefetch of 1 would cost it another round trip.
    running = asyncio.Semaphore(job.setting)

    @broker.subscriber(RabbitQueue(job.source, durable=True))
    async def forward(content: bytes):
        async with running:
            job.mark(content)
            await broker.publish(content, job.target, persist=True)

    asyncio.run(FastStream(broker, logger=None).run())


def run_dramatiq(job):
    import dramatiq
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    broker = RabbitmqBroker(url=url(job.delayed_port), confirm_delivery=True)

    @dramatiq.actor(broker=broker, queue_name=job.target)
    def sink(text):
        raise AssertionError("the target queue has no worker")

    @dramatiq.actor(broker=broker, queue_name=job.source)
    def forward(text):
        job.mark(text)
        sink.send(text)

    for queue in (job.source, job.target):
        broker.declare_queue(queue, ensure=True)
    fill_with_pika(job, (forward.message(content.decode()).encode() for content in job.bodies()), declare=False)
    dramatiq.Worker(broker, queues={job.source}, worker_threads=job.setting).start()
    threading.Event().wait()


def run_celery(job):
    from celery import Celery

    app = Celery(broker=url(job.delayed_port))
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_enable_remote_control=False)

    @app.task(name="forward")
    def forward(text):
        job.mark(text)
        forward.apply_async((text,), queue=job.target)

    with app.connection_for_write(url(job.port)) as connection:
        app.amqp.queues[job.target](connection.default_channel).declare()
        for content in job.bodies():
            forward.apply_async((content.decode(),), queue=job.source, connection=connection)
    app.conf.broker_transport_options = {"confirm_publish": True}
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    app.worker_main(["--quiet", "worker", "--concurrency", str(job.setting), "--queues", job.source, *quiet])


def exit_at_end_of_input():
    os.read(0, 1)  # sys.stdin would hold a lock while Celery forks
    os.killpg(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    os.setpgid(0, 0)
    job = Job(**json.loads(sys.stdin.readline()))
    threading.Thread(target=exit_at_end_of_input, daemon=True).start()
    globals()[f"run_{job.library}"](job)
