"""Messages with a `colour` property, for selector tests."""

from tests.support.jms.steps import Env

RED, BLUE = "colour = 'red'", "colour = 'blue'"


async def send_coloured(env: Env, sequence: str) -> None:
    """Send a sequence such as "r1 b2 x3", in which r is red, b is blue and x has no colour."""
    for body in sequence.split():
        colour = {"r": "red", "b": "blue"}.get(body[0])
        await env.send(body, properties={"colour": colour} if colour else None)
