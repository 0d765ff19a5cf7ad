"""`jmsish broker`: run the bundled broker until it is stopped."""

from __future__ import annotations

import argparse
from contextlib import ExitStack
from typing import Any

import jmsish
from jmsish._util.textio import parse_toml, read_text
from jmsish.cli.commands.check_config import check, check_store
from jmsish.cli.errors import CommandError, UsageError
from jmsish.cli.gc_tuning import CHECK_SECONDS, GCTuner, without_collection
from jmsish.cli.http import add_http_argument, serve_http
from jmsish.cli.output import log_to_stderr, print_error
from jmsish.cli.parsing import OneLineParser, port
from jmsish.cli.signals import handle_signals
from jmsish.drivers.piped_files import is_pipe
from jmsish.embedded.memory_limit import conserve_address_space
from jmsish.embedded.paths import resolve_path
from jmsish.embedded.server.accept import raise_descriptor_limit
from jmsish.engine.selection import ENGINES

EPILOG = """\
examples:
  jmsish broker                                  listen on 127.0.0.1:5672
  jmsish broker --port 0                         pick a free port and print it
  jmsish broker --store data                     keep persistent messages in the directory "data"
  jmsish broker --http 127.0.0.1:8082            serve health probes and Prometheus metrics
  jmsish broker --config broker.toml --host 0.0.0.0 --cert server.pem --key server.key
  jmsish broker --config broker.toml --check     validate the configuration and list all errors
  jmsish broker --store data --check             show whether a start would migrate or refuse the store
  jmsish broker --check broker.toml --as alice --host 10.0.0.7
  jmsish broker --profile rabbitmq               emulate RabbitMQ's limitations, for tests

A listener that other machines can reach requires TLS and authentication, or --allow-insecure.
`jmsish cert` creates development certificates and `jmsish user` maintains a users file.

The broker prints "listening on amqp://HOST:PORT" for each listener and runs until SIGINT or SIGTERM.
It reloads the users file and certificates when they change, and on SIGHUP.
Every section of the configuration is optional:

  [queues.orders]
  max_delivery_attempts = 5
  dead_letter = "orders.dead"
  [users.alice]
  password = "secret"
  [[listeners]]
  host = "127.0.0.1"
  port = 5672

A [router] section runs a router, which forwards messages and has no queues:

  [router]
  id = "EA1"
  mode = "edge"                      # or "interior", whose listeners may have role = "edge" or "inter-router"
  [[connectors]]
  url = "amqp://interior.example:5673"
  role = "edge"
"""
DEFAULT_PORT = 5672


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Run the bundled broker.", EPILOG)
    parser.add_argument("--host", metavar="HOST", help="address to listen on (default: 127.0.0.1)")
    parser.add_argument("--port", metavar="PORT", type=port, help="port; 0 picks a free one (default: 5672)")
    parser.add_argument("--ws-port", metavar="PORT", type=port, help="additional port for AMQP over WebSocket")
    parser.add_argument("--config", metavar="FILE", help="TOML configuration file")
    parser.add_argument("--store", metavar="DIRECTORY", help="keep persistent messages here (default: memory only)")
    parser.add_argument("--name", metavar="NAME", help="name of the broker")
    add_http_argument(parser)
    add_tls_arguments(parser)
    parser.optional_values = ("--check",)
    checking = parser.add_argument_group("checking a configuration")
    checking.add_argument("--check", metavar="FILE", help="validate FILE, or the --config file if omitted, and exit")
    checking.add_argument("--as", metavar="USER", dest="user", help="also show this user's permissions")
    checking.add_argument("--vhost", metavar="NAME", help="virtual host for --as; --host gives the user's address")
    parser.add_argument("--engine", choices=ENGINES, help="AMQP engine (default: $JMSISH_ENGINE, or native)")
    parser.add_argument("--profile", metavar="NAME", help="emulate another broker, such as rabbitmq or servicebus")


def run(arguments: argparse.Namespace) -> int:
    for flag in ("config", "check", "store", "cert", "key", "client_ca"):
        if getattr(arguments, flag):  # a shell does not expand the ~ in --store=~/data
            setattr(arguments, flag, resolve_path(getattr(arguments, flag)))
    if arguments.check is not None:
        if arguments.store and not (arguments.check or arguments.config or arguments.user or arguments.vhost):
            return check_store(arguments.store)
        if bool(arguments.check) == bool(arguments.config):
            raise UsageError("name one file to check: use either --check FILE or --config FILE --check")
        path = arguments.check or arguments.config
        return check(path, read_config(path), arguments.user, arguments.host, arguments.vhost, arguments.store)
    if arguments.user is not None or arguments.vhost is not None:
        raise UsageError("--as and --vhost require --check")
    raise_descriptor_limit()
    conserve_address_space()
    tls = tls_settings(arguments)
    timestamped_log = log_to_stderr(None if arguments.log_level else "warning")
    with without_collection():  # recovering a store creates many objects, and no garbage
        broker = jmsish.EmbeddedBroker(
            arguments.name,
            config=arguments.config,
            store=arguments.store,
            profile=arguments.profile,
            engine=arguments.engine,
        )
    config = broker._core.config
    if arguments.config and is_pipe(arguments.config) and not broker._config:
        print_error(f"the pipe {arguments.config} held no settings, so no login is needed; did its command fail?")

    def bind() -> None:
        if not config.listeners or arguments.host is not None or arguments.port is not None:
            tcp_port = DEFAULT_PORT if arguments.port is None else arguments.port
            broker.listen(arguments.host or "127.0.0.1", tcp_port, **tls)
        elif arguments.cert is not None and arguments.ws_port is None:
            print_error("the TLS flags have no effect on the configuration's [[listeners]]; set TLS there")
        if arguments.ws_port is not None:
            broker.listen(arguments.host or "127.0.0.1", arguments.ws_port, protocol="ws", **tls)
        resources.enter_context(serve_http(arguments.http, broker))

    with timestamped_log, handle_signals(lambda: reload(broker)) as signals, ExitStack() as resources:
        broker._driver.on_failure = signals.stop
        resources.callback(broker.stop)
        broker._start_with(bind)
        for listener in broker.listeners:
            role = "" if listener.role == "normal" else f" for {listener.role}"
            print(f"listening on {listener.url}{role}", flush=True)
        if broker.store is not None:
            print_error(f"persistent messages are stored in {broker.store}")
        elif not config.router.is_router:
            print_error("messages are kept in memory only and are lost on exit; --store DIRECTORY keeps them")
        with GCTuner(broker._estimated_blocks) as tuner:
            while broker.is_running and not signals.wait(CHECK_SECONDS):
                tuner.check()
    if broker._driver.failure is not None:
        raise CommandError(f"the broker has stopped: {broker._driver.failure}")
    return 0


def add_tls_arguments(parser: OneLineParser) -> None:
    """Add the TLS arguments. They do not apply to listeners defined in the configuration file."""
    group = parser.add_argument_group("TLS for --port and --ws-port")
    group.add_argument("--cert", metavar="FILE", help="server certificate; may include the key")
    group.add_argument("--key", metavar="FILE", help="private key for --cert")
    group.add_argument("--client-ca", metavar="FILE", help="CA file used to verify client certificates")
    group.add_argument("--require-client-cert", action="store_true", help="require a client certificate")
    group.add_argument(
        "--allow-insecure", action="store_true", help="accept remote clients without TLS or authentication"
    )


def tls_settings(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the TLS flags as arguments for ``EmbeddedBroker.listen``."""
    for flag, value in (
        ("--key", arguments.key),
        ("--client-ca", arguments.client_ca),
        ("--require-client-cert", arguments.require_client_cert),
    ):
        if value and arguments.cert is None:
            raise UsageError(f"{flag} requires --cert FILE, the server's certificate")
    if arguments.require_client_cert and not arguments.client_ca:
        raise UsageError("--require-client-cert requires --client-ca FILE, which verifies client certificates")
    return {
        "certificate": arguments.cert,
        "key": arguments.key,
        "client_ca": arguments.client_ca,
        "require_client_certificate": arguments.require_client_cert,
        "allow_insecure": arguments.allow_insecure,
    }


def reload(broker: jmsish.EmbeddedBroker) -> None:
    try:
        broker.reload()
    except ValueError as error:
        print_error(f"reload failed: {error}")


def read_config(path: str) -> dict[str, Any]:
    try:
        config: dict[str, Any] = parse_toml(read_text(path))
    except ValueError as error:
        raise CommandError(f"{path}: {error}") from error
    return config
