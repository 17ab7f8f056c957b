"""Keep the import paths and names of released versions working after modules have moved.

``import agentbus.runtime.cell`` finds the module at its present path. A module is the same object under both paths, and
so are its classes, so pickles, patches and ``except`` clauses keep working. Python asks this finder only for modules
that it has not found itself. Paths that the manual has shown also have a ``.pyi`` file, for type checkers.

Only released paths belong here. A module with a leading underscore can move without an entry.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

# Each entry is ``old_package>new_package: module ...``, or ``package: module ...`` if the package is the same.
# A module is ``old=new``, or just ``name`` if it became ``_name``. Indented lines continue an entry.
_MODULES = """
.: given=_validation subjects
.>agents: agent behaviors=_decorators context speaking=_requests specs=_behavior_specs supervision
.>bidding: audiences=_known_bidders contracts decisions=_decision_history delegating=_buyer proposals=_codec
.>messaging: bus calls=_call_registry coalescing=_batching deadlines=_deadline_queue inbound=_inbound_message
    messages=_serialization port streams=_durable_streams
.>observability: reports=_rate_limited_log statistics=_counters tracebacks
.>runtime: answering=_request_worker approving=_approval_worker cell=_agent_runner discovery=_discovery_protocol
    durable=_durable_worker hosting=_host_protocol identity=_identity_protocol intake=_dispatcher mailbox node
    presence=_discovery_service reoffering=_subcontracting reporting=_failure_reports routes=_shared_subscriptions
    running=_run ticking=_periodic_tasks turns=_fair_mailbox worker=_behavior_worker
.>transports: stored=_stream_specs
agents: agent answers=_streamed_replies arguments=_call_validation behaviors=_decorators capabilities context
    decorator_arguments=_decorator_validation jobs=_delegation loops=_cross_thread_calls marks=_registration middleware
    own_time=_deadline policies=_bidding_policies publishing sender=_sender_base specs=_behavior_specs
    streaming=_streaming_requests supervision verbs=_requests views=_host_protocols
aggregation: accounts=_mass_accounting bins=_histogram_bins codec config ledger=_mass_accounting machine model
    rounds=_simulation service sketch=_quantile_sketch
bidding: awards=_award_rules contracts deals=_job_results decisions=_decision_history delegating=_buyer job_records
    known_bidders negotiation=_contract_net proposals=_codec
blackboard: clock=_hybrid_clock codec config crdt machine model seat=_policy_access service watch
cli: acts=_subcommands arguments=_common_options census=_discovery_census failures=_error_output imports=_user_imports
    joining=_temporary_node link=_connection output program=_main screen=_live_table services=_discovery_replies
cli>cli._approve: approving=_approvals
cli>cli._audit: audit_chain=_chain_output auditing=_verification logged=_record_output logged_chain=_chain_search
cli>cli._budget: budgets=_accounts
cli>cli._call: asking=_request requesting=_framed_request
cli>cli._dead: dead_letters
cli>cli._detect: detecting=_scoring
cli>cli._heal: healing=_healing_log
cli>cli._load: load_command=_runner load_ears=_subscribers load_messages=_messages load_targets=_targets
cli>cli._members: membership=_member_table
cli>cli._proto: exporting=_export proto_text protoc
cli>cli._ps: presence=_agent_table
cli>cli._realm: changing=_change founding=_init_options telling=_realm_sync
cli>cli._run: agent_words=_agent_specs
cli>cli._server: secure=_secure_server
cli>cli._session: sessions
cli>cli._tap: decoding tapping=_listener verifying=_signatures wire_dump
cli>cli._types: addressing answering=_discovered_types describing=_type_descriptions json_example known_types=_registry
    map_order
cli>cli._why: cause_tree cause_words=_tree_output causes=_chain_search decisions=_job_decisions explaining=_lookup
cli>cli.commands: approve audit call detect heal identity members proto ps realm run server tap why
cli.commands: approve audit budget call content dead demo demo_heal demo_learn demo_team detect heal identity load
    members new proto ps realm run server session tap why
cli.content: adding=_add cars=_car_archives getting=_get keeping=_pins_and_gc origins=_provenance progress
    serving=_serve store=_local_store
content: adding=_add car carrying=_large_messages cid dag door=_lazy_service expiry files=_file_dag folders=_folder_dag
    getting=_download groups=_group_encryption hashing=_file_hashing kept=_durable_payloads listing=_folder_listing
    own_thread=_dedicated_thread reader saving=_save sealed=_encrypted_files service settings stating=_attestation
    station=_backend
content.gateway: answers=_response asked=_request blocks=_path_resolution connections=_connection_limit server
content.provenance: claims=_signed_statements drawing=_lineage_output envelope=_dsse_envelope lineage
    statement=_in_toto_statement
content.replicas: codec copying=_copy_fetcher deciding=_replication_decisions holdings=_local_inventory
    keeping=_store_sync machine model questions=_pending_queries service shelf=_local_store stores=_remote_inventory
    talk=_protocol
content.store: batches=_write_batch blocks=_block_store collecting=_garbage_collection index reads=_access_times
    reserve=_disk_reserve segments trees writing=_writer
content.transfer: codec exchange=_service fetcher=_downloader holder=_uploader keeping=_block_writer
    listening=_multicast_receiver machine model overdue=_retransmission pace=_congestion_window pieces=_block_assembly
    sharing=_multicast_sender sources telling=_provider terms=_copy_permissions walking=_missing_blocks
conversations: acts=_activity_records chat=_chat_values codec declaring=_model_agent failures=_remote_errors
    paying=_budgeted_calls steps=_durable_steps talking=_tool_loop
conversations.budgets: codec keeper=_account_server kept=_remote_accounts listing machine model naming=_keys
    reserving=_reservations signing=_payment_signatures till=_local_balance tills=_balance_registry
conversations.models: assembling=_stream_assembly calling=_function_model characters=_surrogate_pairs declaration
    form=_chat_format openai=_openai_client recording replaying=_replay scripted_server scripting=_scripted_chunks
conversations.sessions: archive=_history_store codec history=_session joining=_history_repair judging=_liveness model
    naming=_keys opening=_open_and_list shortening=_truncation turn=_turn_lease
conversations.sharing: asking=_client codec hosting=_host
conversations.tools: approving=_approvals arguments=_argument_schema calling=_function_tool codec docstrings
    finding=_remote_tools marked=_tool_spec marking=_decorator offering=_tool_endpoints protobuf=_protobuf_schema
    results secrecy=_redaction turn=_toolbox
declared: access=_field_access codec draft=_class_parser fields=_field_options message numbers=_field_numbers
    types=_type_mapping
demos: children=_child_environment interruptible=_signals parsing=_option_parsing secured=_temporary_realm
demos.learn: digits drawing=_plot options page=_html_report performance=_runner plan screen story=_run_history worker
demos.selfhealing: answer=_expected_result crew=_child_processes drawing=_plot faults=_fault_injection feeder
    ground=_brokers lanes=_agent_states ledger=_commit_tracker mischief=_misbehavior observer options
    outcome=_fault_outcomes parent=_parent_pipe performance=_runner plan realm=_secure_brokers recorder relay=_tcp_relay
    report=_html_report rules=_healing_rules scorer scoring screen timeline verdict=_summary worker
demos.shuttle: crew=_child_processes data=_telemetry desk=_alarm_agent detector feeder forest=_half_space_trees options
    process=_worker reference=_reference_window screen verdict=_summary watch=_runner
demos.team: agents options performance=_runner person=_approval_prompt screen script=_model_script story=_run_history
    worker
detection: codec config living=_live_agents observer reproducing=_accusation_checks scores=_shared_scores service
detection.detectors: catalog codec entropy=_relative_entropy ewma model ranges=_out_of_range river_models
    single=_univariate_base together=_ensembles trees=_half_space_trees
detection.tables: cells=_number_cells reading=_table_reader times=_time_cells
detection.verdicts: config docket=_case_registry machine model
detection.watch: config history=_metric_history loads=_load_reports machine model rates resting=_idle_agents
healing: codec config effector hosting=_restart_requests journal=_log_buffer knowledge=_fault_knowledge
    limits=_rate_limits machine model placement policy records=_log_texts service turns=_action_failover voices=_quorum
learning: asking=_learner_requests codec collecting=_update_collection compression desk=_round_handler federation
    freight=_weight_transfer learner model reporting=_fault_reports roster=_learner_discovery round=_round_state
    rules=_aggregation_rules servers=_server_optimizers weights
learning.adapters: models=_model_weights pytorch scikit=_sklearn
learning.gossiping: codec course=_round_loop graphs=_topologies meeting=_peer_discovery mixing=_push_sum neighbours
    outbox=_share_sender service training=_local_training
learning.privacy: noise=_central_noise records=_local_noise spending=_epsilon
learning.privacy.homomorphic: ciphers coordinator learner messages
learning.privacy.masks: coordinator fixed=_fixed_point learner messages secret=_secret_sharing
learning.standby: codec judging=_liveness large=_large_weights model post=_failover records=_run_store turn=_election
ledger: answers=_streamed_replies askers=_request_index audit=_verification codec comparing=_mismatch_diagnosis config
    contents=_bounded_reads copying=_download disk=_disk_files folder=_folder_store intake=_record_queue log machine
    merkle model notes=_signed_checkpoints reading=_reader rules=_recording_rules service signing=_signers store
    syncing=_syncfs tiles witness
load: answerers=_responders chart conditions=_thresholds events=_event_targets finding=_max_rate_runner found=_result
    generator hearers=_subscriber_statistics latency pings=_broker_latency rates report schedule search=_rate_search
    strain=_cpu_usage targets timeline=_latency_timeline trial=_test_run verdict=_bottleneck watch=_periodic_sampler
market: assignment=_assignment_auction bundles=_bundle_auction codec commitment=_commit_reveal double_auction
    dutch=_dutch_auction english=_english_auction model order_book reputation rounds=_bundle_simulation
    sealed=_sealed_auction
market.escrow: audit client codec config ledger=_bucket_layout machine model posting=_transaction_rules service writer
membership: awareness=_local_health beliefs=_member_states codec config dissemination=_gossip_queue
    freeze=_pause_detection machine members=_member_table model probing relays=_indirect_probes ring=_probe_order
    service suspicion=_suspicion_timeout view=_peer_view
messaging: arrivals=_large_receive attempt_log=_attempt_store attempts=_retry_policy bus call=_request_call
    calls=_call_registry causes=_cause_history dead_content=_dead_letter_payloads dead_letters deadlines=_deadline_queue
    departures=_large_send ear=_subscription event_writer=_durable_publisher foreign=_plain_clients frames
    gathering=_gather_call handing inbound=_inbound_message json_names=_json_validation lanes=_batching
    late_answers=_buffered_replies lookout=_heartbeat_monitor messages=_serialization near own_inbox=_reply_inbox
    pacing=_backpressure parts=_stream_reader payments=_budget_references pending=_accepted_requests port
    reading=_decoder stream_watch=_stream_monitor streams=_durable_streams unheard=_no_responders
    unsigned=_first_heartbeat
observability: activity=_active_agents loggers logs=_log_setup rate_limited_log statistics=_counters tracebacks
runtime: agent_host approval_worker bidder cause_protocol cell=_agent_runner clean_context=_context_vars
    companion=_background_task computing=_executor computing_process=_worker_process
    computing_program=_worker_process_main connection=_node_connection course=_node_state discovery=_discovery_protocol
    durable_intake=_durable_consumer durable_worker explaining=_cause_responder failure_reports fair_mailbox
    forks=_fork_detection given_agents=_agent_validation host_protocol hosted=_agent_registry identity_protocol
    intake=_dispatcher key_turns=_keyed_queue lifecycle=_lifecycle_hooks mailbox namesakes=_duplicate_agents next_turns
    node presence=_discovery_service request_worker roles=_provider_roles roll_call=_discovery_responder
    routes=_shared_subscriptions running=_run short_turns=_switch_interval signals source=_source_digest
    speech=_stream_writer subcontracting threads=_thread_pool ticker=_periodic_tasks twice=_notebook_duplicates
    worker=_behavior_worker workplaces=_executor_registry
security: attesting=_content_attestation claims=_replay_claims codec credentials durable_claims=_replay_claims
    enrolling=_enrolment_signatures guard=_frame_guard identity isolation=_graylist_sampling keys missing=_missing_extra
    model pages=_replay_pages positions=_replay_claim_store renewing=_enrolment_renewal replay=_replay_protection
    signing=_signed_frames trust=_tls
security.approvals: asking=_requests codec config keeping=_recovery machine model service shelf=_approval_store
    signing=_signatures
security.electorate: chain=_voter_set_chain codec following=_voter_set_follower model register=_voter_register
security.enroller: admission=_enrolment_rules codec deciding=_decisions model publishing=_voter_set_publisher service
    streams=_stream_specs tokens=_one_time_tokens
security.realm>security.enroller: tokens=_one_time_tokens
security.realm: books=_registry_file certificates changing=_layout_changes claims=_jwt demands=_admission_config folder
    growing=_cluster_migration issuing=_identity_issuer jwt locking=_folder_lock permissions pushing=_server_updates
    separation=_account_exports server_files=_server_config serving=_server_process state
security.scores: config machine model service
security.sealing: boxes=_recipient_encryption codec config content_keys groups=_group_encryption machine model service
sharding: checks=_spot_check_selection codec collecting=_results config desk=_scheduler holding=_processor
    inspector=_spot_checker journal=_job_streams knowledge=_worker_view log=_result_log machine model service
    work=_work_protocol
storage: bucket model store=_store_protocol watch
storage.checkpoints: agent=_checkpointed_agent checkpoints=_checkpoint_store codec
storage.leases: codec config judging=_liveness machine model service
storage.turns: asking=_client codec context declaring=_durable_rpc following=_journal_reader journal=_journal_writer
    machine model running=_runner shelf=_journal_store
testing: cluster conformance conformance_ground=_conformance_fixtures conformance_jobs conformance_live
    conformance_outage conformance_storage conformance_streams event_log failures=_errors isolation=_global_state
    members=_simulated_nodes process=_simulated_process realm_cluster simulation virtual_time waiting=_await_locations
transports: stored=_store_validation stream_values=_stream_specs transport=_interface
transports>transports.embedded: server_address=_address server_binary server_config=_config
    server_foreground=_foreground_server server_lock=_file_lock server_start=_guardian_launcher
transports>transports.memory: memory_broker=_broker memory_consumer=_consumer memory_exchange=_router
    memory_faults=_link_faults memory_follower=_ordered_consumer memory_job=_delivery memory_link=_connection
    memory_network=_faulty_network memory_routes=_subscription_trie memory_storage=_stream_registry
    memory_stream=_stream
transports>transports.nats: nats_consumer=_pull_consumer nats_denials=_permission_errors nats_endpoint=_endpoint
    nats_follower=_ordered_consumer nats_handover=_connection_handover nats_handshake=_handshake
    nats_inbox=_api_requests nats_interests=_subscriptions nats_jetstream=_jetstream nats_link=_connection
    nats_reading=_stream_messages nats_statistics=_statistics nats_storing=_stream_publisher nats_supervisor=_reconnect
    nats_wire=_protocol
transports.embedded: address binary=_server_binary config foreground=_foreground_server guardian=_server_guardian
    lock=_file_lock server start=_guardian_launcher transport websocket
transports.memory: broker consumer exchange=_router faults=_link_faults follower=_ordered_consumer job=_delivery
    link=_connection network=_faulty_network routes=_subscription_trie storage=_stream_registry stream transport
transports.nats: bursts=_batch_publisher consumer=_pull_consumer denials=_permission_errors endpoint
    follower=_ordered_consumer handover=_connection_handover handshake inbox=_api_requests interests=_subscriptions
    jetstream link=_connection reading=_stream_messages reconnect statistics storing=_stream_publisher transport
    wire=_protocol
"""

# The released names that a module gets when it is imported by an old path: ``module: Old=New Old=other.module.New``.
_NAMES = """
"""


def _entries(table: str) -> list[tuple[str, list[str]]]:
    rows = (row.partition(":") for row in table.replace("\n ", " ").strip().splitlines())
    return [(head, words.split()) for head, _, words in rows]


def _path(*parts: str) -> str:
    return ".".join(("agentbus", *(part for part in parts if part != ".")))


def _moved_modules() -> dict[str, str]:
    found: dict[str, str] = {}
    for packages, modules in _entries(_MODULES):
        before, _, after = packages.partition(">")
        for module in modules:
            old, _, new = module.partition("=")
            found[_path(before, old)] = _path(after or before, new or f"_{old}")
    return found


MOVED = _moved_modules()
"""The present path of each released path."""


class Finder:
    """Finds and loads a module by a released path."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """See `importlib.abc.MetaPathFinder`."""
        return ModuleSpec(name, Finder, origin=MOVED[name]) if name in MOVED else None  # pyright: ignore[reportArgumentType]

    @staticmethod
    def create_module(spec: ModuleSpec) -> ModuleType:
        """Return the present module. Python overwrites its spec, so `exec_module` restores that."""
        assert spec.origin is not None
        module = import_module(spec.origin)
        spec.loader_state = module.__spec__
        _add_released_names(module)
        _protect_export(spec.name)
        return module

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        """Restore the module's own spec. Its code has already run."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state

    @staticmethod
    def get_code(name: str) -> CodeType:
        """The program that ``python -m`` runs for a released path."""
        return program(MOVED[name])


def program(module: str) -> CodeType:
    """Code that runs a module as ``python -m`` does."""
    return compile(f"import runpy; runpy.run_module({module!r}, run_name='__main__', alter_sys=True)", module, "exec")


def released_name(module: str, name: str) -> object:
    """Return the class, function or constant that `module` had under `name` in a released version."""
    if not (present := _aliases(module).get(name)):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    home, _, present = present.rpartition(".")
    return getattr(import_module(_path(home) if home else module), present)


def _aliases(module: str) -> dict[str, str]:
    words = next((words for name, words in _entries(_NAMES) if _path(name) == module), ())
    return {old: new for old, _, new in (word.partition("=") for word in words)}


def _add_released_names(module: ModuleType) -> None:
    for old in _aliases(module.__name__):
        setattr(module, old, released_name(module.__name__, old))
        if old not in vars(module).get("__all__", (old,)):
            vars(module)["__all__"].append(old)


def _protect_export(path: str) -> None:
    """Keep a package's function of the same name as the old module, such as `agentbus.market.escrow.audit`.

    After an import, Python assigns the module to that attribute of its package. The package ignores this assignment.
    """
    parent, _, child = path.rpartition(".")
    package = sys.modules[parent]
    if child not in vars(package):
        return

    class Protected(type(package)):
        def __setattr__(self, name: str, value: object) -> None:
            if name != child or not isinstance(value, ModuleType):
                super().__setattr__(name, value)

    package.__class__ = Protected


def install() -> None:
    """Register the finder, once."""
    if Finder not in sys.meta_path:
        sys.meta_path.append(Finder)  # pyright: ignore[reportArgumentType]
