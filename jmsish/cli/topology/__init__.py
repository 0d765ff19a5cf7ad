"""`jmsish topology`: reads the layout of a broker or router network and renders it as text, Mermaid or SVG."""
