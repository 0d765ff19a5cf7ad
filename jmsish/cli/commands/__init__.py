"""Commands that fit in one module. `jmsish.cli.main.COMMANDS` lists them."""
