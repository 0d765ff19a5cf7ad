"""Texts for the broker comparison tables, keyed by the test names in tests/protocol/broker."""

# Row labels. Tests without an entry are labelled with their name.
EXPECTED = {
    "discharge_of_unknown_id_is_rejected": (
        "discharge of an unknown transaction is *rejected* with `amqp:transaction:unknown-id`"
    ),
    "second_discharge_is_rejected": "a second discharge is *rejected* with `amqp:transaction:unknown-id`",
    "send_is_visible_only_after_commit": "a send is visible only after commit; the discharge may omit `fail`",
    "send_in_unknown_transaction_is_refused": (
        "a send in an unknown transaction fails with `amqp:transaction:unknown-id`"
    ),
    "acknowledgement_in_unknown_transaction_is_refused": (
        "an acknowledgement in an unknown transaction fails with `amqp:transaction:unknown-id`"
    ),
    "flow_with_txn_id_acquires_in_the_transaction": "transactional acquisition",
    "delivery_failed_increments_the_delivery_count": "*modified* is advertised, and *delivery-failed* is counted",
    "undeliverable_here_skips_only_that_link": (
        "*modified* is advertised, and *undeliverable-here* skips only that link"
    ),
    "transfer_without_delivery_id_is_refused": "a missing delivery-id is a decode or invalid-field error",
    "transfer_without_delivery_tag_is_refused": "a missing delivery-tag is a decode or invalid-field error",
    "presettled_to_unknown_address_detaches": "a presettled send to a deleted temporary queue detaches the link",
    "unsettled_to_unknown_address_is_rejected": "an unsettled send to a deleted temporary queue is *rejected*",
    "sender_without_a_target_is_refused": "a sender without a target is refused with `amqp:invalid-field`",
    "sole_connection_refuses_a_duplicate_container": "a client id that is already in use is refused",
}

# What a broker does instead, for failures whose assertion message does not explain it.
INSTEAD = {
    "message_is_routed_by_its_to_field": "creates a topic for a new address",
    "one_link_sends_to_two_queues": "creates a topic for a new address",
    "transacted_message_is_routed_by_its_to_field": "creates a topic for a new address",
    "transacted_send_to_unknown_address_is_rejected": "*accepted*: the address is recreated",
    "transacted_send_detaches_if_rejected_is_unsupported": "*accepted*: the address is recreated",
    "whole_connection_is_pipelined_in_one_write": "closes without granting credit",
    "send_is_visible_only_after_commit": "*rejected* if `fail` is omitted",
    "losing_the_control_link_rolls_back": "the acknowledged message is not requeued",
    "acquisition_in_unknown_transaction_is_refused": "ignores the transaction id",
    "settling_without_an_outcome_requeues": "the message is removed",
    "outcome_applies_after_a_received_state": "the message is requeued",
    "received_state_is_allowed_in_mid_delivery": "the message is requeued",
    "interleaving_on_one_link_is_refused": "enqueues a message",
    "sole_connection_refuses_a_duplicate_container": "refused, but the failure flag is a string",
    "sole_connection_policy_refuses_the_newer_one": "refused, but the failure flag is a string",
    "outcomes_apply_after_the_link_is_detached": "all messages are requeued",
    "attach_echoes_the_outcomes_and_default_outcome": "lists outcomes only if the client did",
    "dynamic_node_is_deleted_when_its_link_closes": "attaching recreates the address",
    "dynamic_node_is_deleted_with_session_or_connection": "attaching recreates the address",
    "temporary_queue_is_deleted_with_its_connection": "attaching recreates the address",
    "deleted_temporary_queue_is_not_recreated": "recreates it",
    "others_cannot_receive_from_a_temporary_queue": "other connections can receive",
    "dynamic_node_survives_a_non_closing_detach": "the node is replaced or deleted",
    "sender_without_initial_delivery_count_is_refused": "accepts the attach",
    "unsettled_to_unknown_address_is_rejected": "*accepted*: the address is recreated",
    "unknown_address_detaches_if_rejected_is_unsupported": "*accepted*: the address is recreated",
    "presettled_to_unknown_address_detaches": "no response",
    "invalid_lifetime_policy_is_refused": "accepts the attach",
    "invalid_distribution_mode_is_refused": "accepts the attach",
    "pipelined_declare_and_attach_are_answered_in_order": "the attach is answered first",
}
