"""Internal: `jmsish topology`: draws a broker or a network of routers as text, Mermaid or SVG.

`broker` and `network` read a model from the management node. `broker_render` and `network_render` draw that model with
the building blocks in `render_primitives`.
"""
