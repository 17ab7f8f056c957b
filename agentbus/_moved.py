"""Keep the import paths and names of released versions working after modules have moved.

``import agentbus.runtime.cell`` finds the module at its present path. A module is the same object under both paths, and
so are its classes, so pickles, patches and ``except`` clauses keep working. Python asks this finder only for modules
that it has not found itself. Paths that the manual has shown also have a ``.pyi`` file, for type checkers.

Only released paths belong here. A module with a leading underscore can move without an entry.
"""

from __future__ import annotations

import sys
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

# Each entry is ``old_package>new_package: module ...``, or ``package: module ...`` if the package is the same.
# A module is ``old=new``, or just ``name`` if it became ``_name``. Indented lines continue an entry.
_MODULES = """
.: given=_validation subjects
.>agents: agent behaviors=_decorators context hosting=_host_protocols speaking=_requests specs=_behavior_specs
    supervision
.>bidding: audiences=_job_records contracts decisions=_decision_history delegating=_buyer proposals=_codec
.>messaging: bus calls=_call_registry coalescing=_batching deadlines=_deadline_queue inbound=_inbound_message
    messages=_serialization port streams=_durable_streams
.>observability: reports=_loggers statistics=_counters tracebacks=_loggers
.>runtime: answering=_request_worker approving=_approval_worker cell=_agent_runner discovery=_discovery_protocol
    durable=_durable_worker identity=_identity_protocol intake=_dispatcher mailbox node presence=_discovery_service
    reoffering=_subcontracting reporting=_failure_reports routes=_shared_subscriptions running=_run
    ticking=_background_tasks turns=_fair_mailbox worker=_behavior_worker
.>transports: stored=_stream_specs
agents>.: capabilities=_upward
agents: agent answers=_streamed_replies arguments=_call_validation behaviors=_decorators context
    decorator_arguments=_decorator_validation jobs=_delegation loops=_cross_thread_calls marks=_registration middleware
    own_time=_sender_base policies=_bidding_policies publishing sender=_sender_base specs=_behavior_specs
    streaming=_streaming_requests supervision verbs=_requests views=_host_protocols
aggregation: accounts=_mass_accounting bins=_quantile_sketch codec config ledger=_mass_accounting machine model
    rounds=_simulation service sketch=_quantile_sketch
bidding: awards=_award_rules contracts deals=_contracts decisions=_decision_history delegating=_buyer job_records
    known_bidders=_job_records negotiation=_contract_net proposals=_codec
blackboard: clock=_crdt codec config crdt machine model seat=_policy_access service watch=_policy_access
cli>_inspection: cause_tree cause_words=_cause_tree causes=_chain_search census=_discovery services=_discovery
cli: acts=_common_options arguments=_common_options failures=_error_output imports=_user_imports joining=_connection
    link=_connection output program=_main requesting=_framed_request screen=_output verifying=_frame_signatures
cli>cli._types: addressing=_endpoint_lookup answering=_endpoint_lookup decoding=_message_decoding
    describing=_type_descriptions json_example=_json_mapping known_types=_registry map_order=_json_mapping protoc
    wire_dump=_message_decoding
cli>cli.commands: agent_words=_run approve asking=_call audit budgets=_budget call content dead_letters=_dead detect
    detecting=_detect heal healing=_heal identity members membership=_members presence=_ps proto ps realm run
    secure=_server server sessions=_session tap tapping=_tap why
cli>cli.commands._approve: approving=_approvals
cli>cli.commands._audit: audit_chain=_chain_search auditing=_verification logged=_record_output
    logged_chain=_chain_search
cli>cli.commands._load: load_command=_runner load_ears=_subscribers load_messages=_messages load_targets=_targets
cli>cli.commands._proto: exporting=_export proto_text
cli>cli.commands._realm: changing=_change founding=_init_options telling=_realm_sync
cli>cli.commands._why: decisions=_job_decisions explaining=_lookup
cli.commands: approve audit budget call content dead demo demo_heal demo_learn demo_team detect heal identity load
    members new proto ps realm run server session tap why
cli.content>cli.commands._content: adding=_add cars=_car_archives getting=_get keeping=_pins_and_gc origins=_provenance
    progress serving=_serve store=_local_store
content: adding=_add car carrying=_large_messages cid dag door=_lazy_service expiry=_access files=_file_dag
    folders=_folder_dag getting=_download groups=_group_encryption hashing=_file_hashing kept=_durable_payloads
    listing=_folder_listing own_thread=_add reader saving=_save sealed=_encrypted_files service settings
    stating=_attestation station=_backend
content.gateway: answers=_response asked=_request blocks=_path_resolution connections=_server server
content.provenance: claims=_signed_statements drawing=_lineage_output envelope=_dsse_envelope lineage
    statement=_in_toto_statement
content.replicas: codec copying=_service deciding=_replication_decisions holdings=_local_inventory
    keeping=_local_store_sync machine model questions=_machine service shelf=_local_store stores=_remote_inventory
    talk=_protocol
content.store: batches=_write_batch blocks=_block_store collecting=_garbage_collection index reads=_eviction
    reserve=_space segments trees writing=_writer
content.transfer: codec exchange=_service fetcher=_downloader holder=_uploader keeping=_block_writer
    listening=_multicast machine model overdue=_retransmission pace=_congestion_window pieces=_block_assembly
    sharing=_multicast sources telling=_provider terms=_sources walking=_missing_blocks
conversations: acts=_activity_records chat=_chat_values codec declaring=_model_agent failures=_remote_errors
    paying=_budgeted_calls steps=_durable_steps talking=_tool_loop
conversations.budgets: codec keeper=_account_server kept=_remote_accounts listing machine model naming=_model
    reserving=_reservations signing=_account_server till=_local_balance tills=_balance_registry
conversations.models: assembling=_stream_assembly calling=_function_model characters=_declaration declaration
    form=_chat_format openai=_openai_client recording replaying=_replay scripted_server scripting=_scripted_chunks
conversations.sessions: archive=_history_store codec history=_session joining=_history_editing judging=_turn_lease model
    naming=_open_and_list opening=_open_and_list shortening=_history_editing turn=_turn_lease
conversations.sharing: asking=_remote_model codec hosting=_host
conversations.tools: approving=_approvals arguments=_argument_schema calling=_function_tool codec docstrings=_tool_spec
    finding=_remote_tools marked=_tool_spec marking=_decorator offering=_decorator protobuf=_argument_schema results
    secrecy=_results turn=_toolbox
declared: access=_field_access codec draft=_class_parser fields=_type_mapping message numbers=_class_parser
    types=_type_mapping
demos: children=_child_processes interruptible=_runner parsing=_option_parsing secured=_temporary_realm
demos.learn: digits drawing=_html_report options page=_html_report performance=_runner plan=_options screen
    story=_run_history worker
demos.selfhealing>demos: crew=_child_processes parent=_child_processes
demos.selfhealing: answer=_expected_result drawing=_html_report faults=_fault_injection feeder=_runner ground=_brokers
    lanes=_timeline ledger=_expected_result mischief=_worker observer=_recorder options outcome=_fault_outcomes
    performance=_runner plan realm=_brokers recorder relay=_fault_injection report=_html_report rules=_worker
    scorer=_worker scoring screen timeline verdict=_summary worker
demos.shuttle>demos: crew=_child_processes
demos.shuttle: data=_telemetry desk=_alarm_agent detector feeder forest=_half_space_trees options process=_worker
    reference=_reference_window screen verdict=_summary watch=_runner
demos.team: agents options performance=_runner person=_approval_prompt screen script=_model_script story=_run_history
    worker
detection: codec config living=_live_agents observer reproducing=_accusation_checks scores=_shared_scores service
detection.detectors: catalog codec entropy=_relative_entropy ewma model ranges=_out_of_range river_models
    single=_univariate_base together=_ensembles trees=_half_space_trees
detection.tables: cells=_number_cells reading=_table_reader times=_time_cells
detection.verdicts: config docket=_case_registry machine model
detection.watch: config history=_metric_history loads=_load_reports machine model rates resting=_machine
healing: codec config effector hosting=_restart_requests journal=_service knowledge=_fault_knowledge limits=_rate_limits
    machine model placement=_action_failover policy records=_model service turns=_action_failover voices=_quorum
learning: asking=_learner_requests codec collecting=_update_collection compression desk=_round_handler federation
    freight=_weight_transfer learner model reporting=_federation roster=_learner_discovery round=_learner_requests
    rules=_aggregation_rules servers=_server_optimizers weights
learning.adapters>learning: models=adapters
learning.adapters: pytorch scikit=_sklearn
learning.gossiping: codec course=_round_loop graphs=_topologies meeting=_peer_discovery mixing=_push_sum neighbours
    outbox=_round_loop service training=_local_training
learning.privacy: noise records=_noise spending=_accounting
learning.privacy.homomorphic: ciphers coordinator=_protocol learner=_protocol messages=_protocol
learning.privacy.masks: coordinator fixed=_messages learner messages secret=_secret_sharing
learning.standby: codec large=_large_weights model post=_failover records=_run_store turn=_election
learning.standby>storage.leases: judging=_liveness
ledger: answers=_record_queue askers=_record_queue audit=_verification codec comparing=_mismatch_diagnosis config=_model
    contents=_disk_files copying=_verification disk=_disk_files folder=_folder_store intake=_record_queue log machine
    merkle model notes=_signed_checkpoints reading=_reader rules=_recording_rules service signing=_signers store
    syncing=_disk_files tiles witness
load: answerers=_targets chart conditions=_thresholds events=_event_targets finding=_max_rate_runner found=_result
    generator hearers=_event_outcomes latency pings=_samplers rates=_send_rates report schedule search=_rate_search
    strain=_samplers targets timeline=_latency_timeline trial=_test_run verdict=_bottleneck watch=_samplers
market: assignment=_assignment_auction bundles=_bundle_auction codec commitment=_commit_reveal double_auction
    dutch=_open_auctions english=_open_auctions model order_book=_double_auction reputation rounds=_bundle_simulation
    sealed=_sealed_auction
market.escrow: audit client codec config=_model ledger=_writer machine model posting=_transaction_rules service writer
membership: awareness=_local_health beliefs=_member_states codec config dissemination=_gossip_queue freeze=_local_health
    machine members=_member_table model probing relays=_probing ring=_probe_order service suspicion=_suspicion_timeout
    view=_service
messaging: arrivals=_large_receive attempt_log=_attempt_store attempts=_retry_policy bus call=_request_call
    calls=_call_registry causes=_cause_history dead_content=_dead_letters dead_letters deadlines=_deadline_queue
    departures=_large_send ear=_decoder event_writer=_port_durable_events foreign=_plain_clients frames
    gathering=_gather_call inbound=_inbound_message json_names=_json_validation lanes=_batching
    late_answers=_buffered_replies lookout=_heartbeat_monitor messages=_serialization own_inbox=_reply_inbox
    pacing=_backpressure parts=_stream_reader payments=_budget_references pending=_accepted_requests port
    reading=_decoder stream_watch=_stream_monitor streams=_durable_streams unheard=_call_registry
    unsigned=_first_heartbeat
observability: activity=_counters loggers logs=_log_setup rate_limited_log=_loggers statistics=_counters
    tracebacks=_loggers
runtime>agents: host_protocol=_host_protocols
runtime: agent_host approval_worker bidder cause_protocol=_cause_queries cell=_agent_runner clean_context=_context_vars
    companion=_background_tasks computing=_executor computing_process=_worker_process
    computing_program=_worker_process_main connection=_node_connection course=_node_state discovery=_discovery_protocol
    durable_intake=_durable_consumer durable_worker explaining=_cause_queries failure_reports fair_mailbox
    forks=_node_state given_agents=_agent_registry hosted=_agent_registry identity_protocol intake=_dispatcher
    key_turns=_keyed_queue lifecycle=_lifecycle_hooks mailbox namesakes=_duplicate_agents node
    presence=_discovery_service request_worker roles=_agent_registry roll_call=_discovery_service
    routes=_shared_subscriptions running=_run short_turns=_executor signals source=_agent_host speech=_stream_writer
    subcontracting threads=_executor ticker=_background_tasks twice=_duplicate_agents worker=_behavior_worker
    workplaces=_executor
security>.: missing=security
security: attesting=_enrolment_signatures claims=_replay_claims codec credentials durable_claims=_replay_claims
    enrolling=_enrolment_signatures guard=_frame_guard identity isolation=_graylist_sampling keys model
    pages=_replay_pages positions=_replay_claim_store renewing=_enrolment_renewal replay=_replay_protection
    signing=_signed_frames trust=_credentials
security.approvals: asking=_requests codec config=_machine keeping=_recovery machine model service shelf=_recovery
    signing=_signatures
security.electorate: chain=_voter_set_chain codec following=_voter_set_follower model register=_voter_register
security.enroller: admission=_decisions codec deciding=_decisions model publishing=_voter_set_publisher service
    streams=_stream_specs tokens=_one_time_tokens
security.realm>security.enroller: tokens=_one_time_tokens
security.realm: books=_registry_file certificates changing=_permissions claims=_jwt demands=_admission_config folder
    growing=_cluster_migration issuing=_identity_issuer jwt locking=_registry_file permissions pushing=_server_updates
    separation=_permissions server_files=_server_config serving=_server_process state
security.scores: config=_machine machine model service
security.sealing: boxes=_recipient_encryption codec config=_machine content_keys=_group_encryption
    groups=_group_encryption machine model service
sharding: checks=_spot_checker codec collecting=_result_collection config=_model desk=_scheduler holding=_processor
    inspector=_spot_checker journal=_job_streams knowledge=_worker_view log=_result_log machine model service
    work=_processor
storage: bucket model store=_model watch
storage.checkpoints: agent=_checkpointed_agent checkpoints=_checkpoint_store codec
storage.leases: codec config=_model judging=_liveness machine model service
storage.turns: asking=_client codec context declaring=_durable_rpc following=_journal_reader journal=_journal_writer
    machine model running=_runner shelf=_journal_store
testing: cluster conformance conformance_ground=_conformance_fixtures conformance_jobs conformance_live
    conformance_outage=_conformance conformance_storage conformance_streams event_log failures=_errors
    isolation=_simulation members=_simulated_nodes process=_simulated_process realm_cluster simulation virtual_time
    waiting=_virtual_time
transports: stored=_stream_specs stream_values=_stream_specs transport=_interface
transports>transports.embedded: server_address=_guardian_launcher server_binary=_guardian_launcher server_config=_config
    server_foreground=_foreground_server server_lock=_file_lock server_start=_guardian_launcher
transports>transports.memory: memory_broker=_broker memory_consumer=_consumer memory_exchange=_router
    memory_faults=_faulty_network memory_follower=_ordered_consumer memory_job=_consumer memory_link=_connection
    memory_network=_faulty_network memory_routes=_subscription_trie memory_storage=_stream_registry
    memory_stream=_stream
transports>transports.nats: nats_consumer=_pull_consumer nats_denials=_permission_errors nats_endpoint=_endpoint
    nats_follower=_ordered_consumer nats_handover=_connection_handover nats_handshake=_handshake
    nats_inbox=_api_requests nats_interests=_subscriptions nats_jetstream=_jetstream nats_link=_connection
    nats_reading=_stream_messages nats_statistics=_statistics nats_storing=_stream_publisher nats_supervisor=_reconnect
    nats_wire=_protocol
transports.embedded: address=_guardian_launcher binary=_guardian_launcher config foreground=_foreground_server
    guardian=_server_guardian lock=_file_lock server start=_guardian_launcher transport=_server websocket=_config
transports.memory: broker consumer exchange=_router faults=_faulty_network follower=_ordered_consumer job=_consumer
    link=_connection network=_faulty_network routes=_subscription_trie storage=_stream_registry stream transport
transports.nats: bursts=_batch_publisher consumer=_pull_consumer denials=_permission_errors endpoint
    follower=_ordered_consumer handover=_connection_handover handshake inbox=_api_requests interests=_subscriptions
    jetstream link=_connection reading=_stream_messages reconnect statistics storing=_stream_publisher transport
    wire=_protocol
"""

# The released names that a module gets when it is imported by an old path: ``module: Old=New Old=other.module.New``.
_NAMES = """
_inspection._cause_tree: Tree=CauseTree
_inspection._discovery: Endpoint=ServiceEndpoint Roll=NodeReplies Told=ReplyOrigin read_told=read_reply_origin
agents._context: Surroundings=agents._host_protocols.AgentView
agents._delegation: Delegating=DelegationMixin
agents._host_protocols: Hosting=NodeView
agents._publishing: Telling=PublishMixin
agents._requests: Asking=RequestMixin
agents._sender_base: check=check_time_left explain=explain_deadline
agents._streaming_requests: Streaming=StreamMixin
aggregation._mass_accounting: Ledger=MassAccounts Link=PeerAccount
bidding: Bidder=runtime._bidder.Bidder Bidding=agents._host_protocols.AgentView HELD=runtime._bidder.HELD
    OPEN=runtime._bidder.OPEN OpenBid=runtime._bidder.OpenBid
bidding._codec: Called=DecodedCall Closed=ClosedCall
bidding._contracts: Engagement=ActiveContract
bidding._decision_history: Decided=DecisionRecord Decisions=DecisionHistory
bidding._job_records: Audience=KnownBidders
blackboard._policy_access: Host=BoardHost
cli._common_options: Act=Subcommand add_acts=add_subcommands
cli._connection: Inbox=_inspection._queries.ResponseQueue Link=CommandConnection
    MAX_ANSWERS=_inspection._queries.MAX_ANSWERS QUIET_S=_inspection._queries.QUIET_S
cli._frame_signatures: Onlooker=CapturedFrameVerifier Signature=SignatureStatus
cli._framed_request: Asker=RequesterNode
cli._output: Screen=LiveTable
cli._types._message_decoding: Seen=DecodedMessage
cli._types._type_descriptions: Learner=TypeResolver
cli.commands._audit._chain_search: Sought=MessageIdFilter
cli.commands._audit._verification: Shown=VerifiedRecords
cli.commands._content._progress: Progress=ProgressLine
cli.commands._load._messages: Numbered=MessageTemplates Text=MessageText
cli.commands._load._runner: Command=LoadCommand
cli.commands._load._subscribers: Ear=EventSubscriber Statistics=SubscriberCensus read_ears=read_subscribers
cli.commands._load._targets: Finder=TargetResolver
cli.commands._tap: Backlog=FrameBacklog
content._attestation: Attester=StatementSigner Attesting=AttestingGuard
content._backend: Station=ContentBackend
content._dag: Kind=NodeKind Link=DagLink Node=DagNode
content._download: Getting=BlockLoader
content._durable_payloads: KeptContent=DurablePayloadStore
content._file_dag: Part=FilePart
content._group_encryption: Keys=GroupKeyring Lock=KeyBlock
content._large_messages: ContentCarrier=LargeMessageStore
content._lazy_service: Door=LazyContentService
content.gateway._path_resolution: Found=ResolvedPath
content.gateway._request: Asked=GatewayRequest Declined=GatewayRefusal
content.gateway._response: Answer=GatewayResponse
content.provenance._dsse_envelope: Signature=EnvelopeSignature
content.provenance._lineage: Step=LineageStep
content.provenance._signed_statements: Claim=OriginClaim Signer=EnvelopeSigner
content.replicas._local_inventory: Holdings=LocalInventory
content.replicas._local_store: Shelf=ReplicaStore
content.replicas._local_store_sync: Keeping=StoreSync
content.replicas._machine: Copies=ReplicationMachine Question=PendingQuery Questions=PendingQueries
content.replicas._model: Ask=InventoryQuery Kept=ReplicaState Lacking=ReplicaShortage Want=ReplicaRequest
content.replicas._protocol: Listener=ReplicaListener Talk=ReplicaProtocol
content.replicas._remote_inventory: Store=RemoteStore Stores=RemoteInventory
content.replicas._replication_decisions: Decisions=ReplicationPlanner Order=ReplicationOrder
content.replicas._service: Copying=ReplicaFetcher
content.store._eviction: Reads=AccessTimes
content.store._segments: Place=BlockLocation
content.store._space: Reserve=DiskReserve
content.store._write_batch: Batch=WriteBatch
content.store._writer: Writer=StoreWriter
content.transfer._block_assembly: Partial=PartialBlock
content.transfer._block_writer: Keeper=BlockWriter
content.transfer._codec: Heard=MulticastAck Held=ProviderRecord Request=PieceRequest Shared=MulticastPiece
content.transfer._congestion_window: Meter=MulticastWindow Pace=CongestionWindow
content.transfer._downloader: Desk=DownloadHost
content.transfer._missing_blocks: Checked=CheckedBlock Walk=MissingBlockWalk
content.transfer._model: Ask=PlannedRequest
content.transfer._multicast: Ear=MulticastReceiver Listener=MulticastSubscriber Sharing=MulticastSender Way=DeliveryMode
content.transfer._provider: Teller=ProviderResponder
content.transfer._sources: Asked=PendingPiece
content.transfer._uploader: Holder=Uploader
conversations._activity_records: Noted=ActivityRecorder
conversations._budgeted_calls: OwnMoney=OwnBudgetContext Paying=BudgetedProvider
conversations._chat_values: Heard=AnswerPiece Offer=ToolDefinition
conversations._durable_steps: Memory=TurnHistory
conversations.budgets._account_server: Keeper=AccountServer Signer=PaymentSigner
conversations.budgets._local_balance: Till=LocalBalance
conversations.budgets._machine: Settlement=AccountUpdate Share=BudgetShare
conversations.budgets._model: Place=AccountLocation
conversations.budgets._remote_accounts: KeptAccounts=RemoteAccounts
conversations.models._declaration: Characters=SurrogateJoiner
conversations.models._function_model: Calling=FunctionModel
conversations.models._recording: Recorder=AnswerRecorder
conversations.models._scripted_chunks: Scripted=ScriptedAnswer
conversations.models._stream_assembly: Assembly=AnswerAssembler
conversations.sessions._history_store: Archive=HistoryStore
conversations.tools._approvals: Approval=ApprovalRule Turn=CallingTurn
conversations.tools._function_tool: TimeoutUp=ToolTimeout
conversations.tools._remote_tools: Wanted=ToolQuery
conversations.tools._results: Failed=FailureText
conversations.tools._tool_spec: Marked=ToolSpec
declared._class_parser: Draft=ParsedDeclaration
declared._type_mapping: Kind=ValueType Reader=AnnotationResolver Shape=FieldType
demos._child_processes: Crew=ChildProcesses Hearer=EventCallback Parent=ParentPipe
demos._temporary_realm: Secured=TemporaryRealm
demos.learn._html_report: Drawing=AccuracyPlot
demos.learn._options: Plan=LearningPlan
demos.learn._run_history: Round=RoundReport Story=LearningHistory Track=LearnerHistory
demos.learn._runner: Screen=LearningScreen
demos.learn._screen: Lines=LearningLog Picture=LearningLiveView
demos.learn._worker: Reader=DigitLearner
demos.selfhealing._brokers: Ground=Brokers Identified=SecureBrokers Open=PlainBrokers ground=start_brokers
demos.selfhealing._expected_result: Batch=InputBatch Comparison=ScoreComparison Ledger=CommitTracker
demos.selfhealing._fault_injection: Faults=FaultInjector
demos.selfhealing._fault_outcomes: Outcome=FaultOutcome
demos.selfhealing._html_report: Drawing=TimelinePlot
demos.selfhealing._plan: Plan=HealingPlan
demos.selfhealing._recorder: Observer=HealingObserver Recorder=RunRecorder Screen=HealingScreen
demos.selfhealing._runner: Feeder=BatchFeeder
demos.selfhealing._scoring: Learner=ShardModel Unpacked=DecodedBatch
demos.selfhealing._screen: Lines=HealingLog Picture=HealingLiveView
demos.selfhealing._summary: Verdict=HealingResult
demos.selfhealing._timeline: Event=RunEvent Timeline=RunTimeline What=RunEventKind
demos.selfhealing._worker: Mischief=Misbehavior Rules=DemoPolicy Wire=ReportingTransport
demos.shuttle._half_space_trees: Forest=HalfSpaceForest
demos.shuttle._reference_window: Book=ProfileCollector Learned=WindowReference Learner=ReferenceKeeper
demos.shuttle._runner: Plan=ShuttlePlan Screen=ShuttleScreen
demos.shuttle._screen: Lines=ShuttleLog Picture=ShuttleLiveView
demos.shuttle._summary: Member=AgentTotals Verdict=ShuttleResult
demos.team._agents: Station=TrainStation Watcher=SubtaskWatcher Watchers=WatcherFactory Worker=TeamWorker
demos.team._approval_prompt: Person=ApprovalPrompt Question=ApprovalQuestion
demos.team._run_history: Entry=Paragraph Lane=SubtaskHistory Member=WorkerStatus Story=TeamHistory
demos.team._screen: Picture=TeamLiveView
demos.team._worker: PowerCut=CrashingModel
detection._accusation_checks: Reproductions=AccusationChecker Said=FindingLike
detection._live_agents: Living=LiveAgents
detection._observer: Observer=LoadObserver
detection._service: Untold=UndeliveredVerdict View=CachedAgentView
detection.detectors._codec: Reader=DetectorStateReader Writer=DetectorStateWriter
detection.detectors._half_space_trees: Forest=ForestLayout
detection.detectors._univariate_base: Single=UnivariateDetector
detection.verdicts._case_registry: Docket=CaseRegistry Track=CaseState
detection.watch._load_reports: Loads=LoadReporter
detection.watch._machine: Reported=IdleReport Resting=IdleAgentCounts
detection.watch._metric_history: Fleet=GroupBaseline
healing._action_failover: Turns=ActionFailover
healing._quorum: Voices=ReportQuorum
healing._rate_limits: Limits=ActionRateLimiter
healing._restart_requests: Host=RequestHost Hosting=RestartRequestHandler
healing._service: Journal=HealingLogBuffer
learning._aggregation_rules: Rule=AggregationRule
learning._federation: Reports=ExclusionReporter
learning._learner_discovery: Roster=LearnerDiscovery
learning._learner_requests: Asker=LearnerClient Heard=RoundAnswers Judge=AnswerCheck Round=RoundTracker
    Terms=RoundLimits Told=LearnerAnswer
learning._round_handler: Computes=LocalLearner Desk=RoundHandler
learning._update_collection: Begun=RoundInput Collected=RoundResult Collecting=UpdateCollector Hidden=SecureCollector
    Open=PlainCollector
learning._weight_transfer: Depot=WeightServer
learning.gossiping._local_training: Trained=TrainingResult Training=LocalTrainer Trains=GossipLearner
learning.gossiping._peer_discovery: Meeting=PeerDiscovery
learning.gossiping._push_sum: Mixing=PushSumState Share=PushSumShare
learning.gossiping._round_loop: Course=RoundLoop Outbox=ShareSender Task=GossipSettings
learning.gossiping._topologies: Circle=CirculantGraph Given=ExplicitGraph
learning.standby._election: Turn=LeaderElection
learning.standby._failover: Post=CoordinatorFailover
learning.standby._large_weights: Numbers=LargeWeightStore
learning.standby._run_store: Records=RunStore
ledger._disk_files: Disk=LogDirectory
ledger._machine: Accuse=StoreEvidence Held=CosignedCheckpoint Offered=OfferedCheckpoint
ledger._mismatch_diagnosis: Comparison=TreeComparison
ledger._record_queue: Answer=BufferedReply Answers=ReplyCollector Asker=RequestOrigin Askers=RequestIndex
    Intake=RecordQueue Waiting=PendingRecord
ledger._signed_checkpoints: Signature=NoteSignature
ledger._store: Store=LogStore
ledger._tiles: Place=TileAddress
load._bottleneck: Backlog=EventBacklog Signs=LoadSymptoms
load._event_outcomes: Heard=SubscriberCounts Hearers=SubscriberTracker
load._event_targets: Events=LiveEvents Look=StatisticsPoller
load._generator: Sending=ScheduledMessage
load._latency_timeline: Timeline=LatencyTimeline
load._max_rate_runner: Finder=MaxRateRunner Finding=MaxRateResult
load._rate_search: Search=RateSearch
load._result: Found=LoadResult
load._samplers: Pings=BrokerLatencySampler Strain=CpuSampler Watch=PeriodicSampler
load._send_rates: Rate=SendRate
load._targets: Answerers=ResponderCounter Parts=StreamingRequests Plain=JsonRequests
load._test_run: Plan=LoadPlan
market.escrow._machine: Answer=CommandOutcome Fetch=FetchRecords
market.escrow._writer: Writer=EscrowWriter
membership._gossip_queue: Dissemination=GossipQueue
membership._local_health: Awareness=LocalHealth Freeze=PauseDetector
membership._member_states: Beliefs=MemberStates
membership._member_table: Member=MemberRecord Members=MemberTable
membership._probe_order: Ring=ProbeOrder
membership._probing: Probing=Prober Relays=IndirectProbes
messaging._accepted_requests: Accepting=RequestAcceptor Handling=HandlerTask Speech=OpenReplyStream
messaging._attempt_store: AttemptLog=AttemptStore
messaging._backpressure: Asker=messaging._ping.PingListener Pacer=SendWindow Question=messaging._ping.PingCall
messaging._batching: Lane=MessageBatch
messaging._budget_references: Payments=PaymentFactory
messaging._buffered_replies: LateAnswers=BufferedReplies
messaging._bus: BusCounters=messaging._frame_sender.BusCounters
messaging._call_registry: Call=messaging._request_call.RequestCall Calls=CallRegistry Unheard=NoResponderTracker
messaging._cause_history: Causes=CauseHistory
messaging._decoder: Ear=FrameSubscription Reading=FrameDecoder
messaging._first_heartbeat: Unsigned=FirstHeartbeatTimer
messaging._frames: Asking=RequestOptions
messaging._heartbeat_monitor: Lookout=HeartbeatMonitor
messaging._inbound_message: Engaging=ContractProgress
messaging._large_receive: Arrivals=LargeMessageReceiver
messaging._large_send: Carrier=PayloadStore Departures=LargeMessageSender
messaging._plain_clients: ForeignClients=PlainClientReplies
messaging._port: LaneKey=messaging._port_base.LaneKey MAX_DEADLINE_MS=messaging._serialization.MAX_DEADLINE_MS
    R=messaging._port_requests.R Refusing=messaging._port_base.RefusableTransport
    Route=messaging._port_requests.RequestRoute serialize=messaging._serialization.serialize
messaging._port_durable_events: EventWriter=DurableEventWriter
messaging._reply_inbox: OwnInbox=ReplyInbox
messaging._request_call: Call=RequestCall
messaging._retry_policy: Patience=RetryPolicy
messaging._serialization: Asking=messaging._frames.RequestOptions
messaging._stream_monitor: StreamWatch=StreamMonitor
messaging._stream_reader: Flow=ResponderStream PartsCall=StreamingCall Reading=ChunkQueue
observability._counters: Activity=ActivityTracker Counted=CountedAgent
observability._loggers: Reports=LogRateLimiter
runtime._agent_registry: HostedAgents=AgentRegistry
runtime._agent_runner: AgentCell=AgentRunner
runtime._approval_worker: ApprovedWorker=ApprovalWorker Approving=agents._host_protocols.AgentView
runtime._background_tasks: Companion=BackgroundTask Ticker=PeriodicTask
runtime._behavior_worker: EventWorker=runtime._event_worker.EventWorker Host=agents._host_protocols.AgentView
    LOOK=runtime._event_worker.LOOK Worker=BehaviorWorker failure_of=runtime._task_errors.failure_of
    settle=runtime._task_errors.settle
runtime._bidder: Bidding=agents._host_protocols.AgentView
runtime._cause_queries: Explainer=CauseResponder
runtime._discovery_service: Presence=DiscoveryService RollCall=DiscoveryResponder
runtime._dispatcher: Intake=Dispatcher Listening=agents._host_protocols.AgentView Realm=agents._host_protocols.NodeView
runtime._duplicate_agents: tell_of_namesakes=warn_of_duplicates
runtime._durable_consumer: DurableIntake=DurableConsumer
runtime._executor: MOST=MAX_IDLE_THREADS Places=WorkSlots SHORT_TURNS=SHORT_SWITCH_INTERVAL ShortTurns=SwitchInterval
    Workplace=Executor Workplaces=ExecutorRegistry
runtime._failure_reports: Reporting=FailureReporter
runtime._keyed_queue: KeyTurns=KeyedQueue
runtime._lifecycle_hooks: Life=LifecycleHooks
runtime._node_connection: Connection=NodeConnection
runtime._node_state: Course=NodeState
runtime._shared_subscriptions: Routes=SharedSubscriptions
runtime._stream_writer: FramedSpeech=FramedStreamWriter JoinedSpeech=JoiningStreamWriter PlainSpeech=PlainStreamWriter
    SilentSpeech=DiscardingStreamWriter SpeakingContext=StreamingContext Speech=ReplyStreamWriter Spoken=StreamedResult
    speech_for=writer_for
runtime._subcontracting: Reoffers=Subcontractor Won=WonJob
runtime._worker_process: ComputingProcess=WorkerProcess
security._enrolment_renewal: Holder=CredentialsHolder Showing=NewcomerEvidence
security._enrolment_signatures: Attester=NodeAttester
security._graylist_sampling: Isolated=GraylistSampler
security._replay_claim_store: Delivery=PendingDelivery Positions=ClaimStore
security._replay_claims: Claim=ClaimVerdict Shared=SharedClaims
security._replay_protection: Heard=ReplayVerdict Replays=ReplayDetector Window=ReplayWindow
security.approvals._machine: Docket=PendingApprovals
security.approvals._recovery: Keeper=ApprovalRecovery Shelf=ApprovalStore
security.electorate._voter_set_follower: Following=VoterSetFollower
security.enroller._decisions: Desk=EnrolmentDecider Standing=RealmSnapshot StillEnrolled=RenewalPolicy
    Terms=EnrolmentTerms
security.enroller._one_time_tokens: Applying=ApplicationFile
security.enroller._voter_set_publisher: Publisher=VoterSetPublisher
security.realm._admission_config: Demands=AdmissionConfig QuotaDemand=QuotaConfig
security.realm._cluster_migration: Move=MigrationPlan
security.realm._folder: create=security.realm._creation.create
security.realm._identity_issuer: Issued=IssuedCredentials
security.realm._registry_file: Books=RegistryFile
sharding._machine: Look=OwnershipView
sharding._processor: Holding=ShardProcessor
sharding._result_log: Link=LiveSegment
sharding._scheduler: Desk=ShardScheduler
sharding._spot_checker: Checks=SpotCheckQueue Inspector=SpotChecker Pending=UnverifiedSegment
sharding._worker_view: Fleet=WorkerView
storage.leases._liveness: NodeJudge=HolderLiveness
storage.turns._journal_reader: Followed=FollowedAnswer Parts=JournalReader
storage.turns._journal_store: Shelf=JournalStore
storage.turns._journal_writer: Journal=TurnJournal
storage.turns._machine: Begun=StepStarted Course=ReplayState Done=StepFinished Ended=TurnEnded Part=PartEntry
    Step=StepId Taken=TurnClaimed
testing._conformance: Ground=testing._conformance_fixtures.CheckContext
testing._conformance_fixtures: Collected=ItemCollector Ground=CheckContext Inbox=MessageCollector
    Message=ReceivedMessage Worker=JobCollector
testing._conformance_storage: Followed=StoredMessageCollector
testing._simulated_nodes: Member=NodeController Members=NodeRegistry Surroundings=SimulationEnvironment
transports._interface: Gathering=BatchingTransport Restricted=RestrictedTransport Together=StoreBatcher
    Unplaced=UnsequencedMessage
transports.embedded._file_lock: FileLock=ServerLock
transports.embedded._foreground_server: Credentials=ServerCredentials
transports.memory._broker: Connection=BrokerClient
transports.memory._connection: Link=MemoryConnection
transports.memory._consumer: Delivery=UnsettledDelivery Pull=PullSubscription Settlement=SettlementKind
transports.memory._faulty_network: Network=FaultyNetwork Parcel=InFlightMessage Weather=FaultRules
transports.memory._ordered_consumer: Following=MemoryOrderedConsumer Told=FollowerMessage
transports.memory._router: Exchange=MessageRouter
transports.memory._stream: Append=AppendRequest Entry=StreamEntry
transports.memory._stream_registry: Storage=StreamRegistry
transports.memory._subscription_trie: Interest=MemorySubscription Route=SubjectRoute Routes=SubscriptionTrie
transports.nats._api_requests: Answer=ApiReply Inbox=ApiInbox Outcome=ApiOutcome Wire=JetStreamTransport
transports.nats._batch_publisher: Bursts=BatchPublisher
transports.nats._connection: Link=NatsConnection Owner=ConnectionOwner
transports.nats._endpoint: Server=EndpointServer
transports.nats._ordered_consumer: NatsFollowing=OrderedConsumer
transports.nats._permission_errors: Denials=PermissionErrorTracker
transports.nats._protocol: Events=ProtocolEvents Interest=ParserSubscription Reader=ProtocolParser
    View=SubscriptionLookup
transports.nats._pull_consumer: NatsConsumption=PullConsumer
transports.nats._reconnect: Supervisor=ConnectionSupervisor
transports.nats._stream_messages: Reading=StreamMessageApi
transports.nats._stream_publisher: Storing=StreamPublisher
transports.nats._subscriptions: Interests=SubscriptionRegistry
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

_PACKAGES = {path.rpartition(".")[0] for path in MOVED}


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


class AttributeHook:
    """Makes the released modules of a package available as its attributes.

    After ``import agentbus.learning``, a program may use ``agentbus.learning.rules``, because Python assigns each
    imported module to its package. A moved module is assigned under its present name only. This finder finds nothing,
    but gives a package a ``__getattr__`` for the released names when the package imports a module.
    """

    @staticmethod
    def find_spec(name: str, path: object = None, target: ModuleType | None = None) -> None:
        """See `importlib.abc.MetaPathFinder`."""
        parent = name.rpartition(".")[0]
        if parent in _PACKAGES and (package := sys.modules.get(parent)):
            vars(package).setdefault("__getattr__", partial(released_name, parent))


def program(module: str) -> CodeType:
    """Code that runs a module as ``python -m`` does."""
    return compile(f"import runpy; runpy.run_module({module!r}, run_name='__main__', alter_sys=True)", module, "exec")


def released_name(module: str, name: str) -> object:
    """Return the submodule, class, function or constant that `module` had under `name` in a released version."""
    if f"{module}.{name}" in MOVED:
        return import_module(f"{module}.{name}")
    if not (present := _aliases(module).get(name)):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    home, _, present = present.rpartition(".")
    return getattr(import_module(_path(home) if home else module), present)


@cache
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
    """Register the finders, once."""
    if Finder not in sys.meta_path:
        sys.meta_path.insert(0, AttributeHook)
        sys.meta_path.append(Finder)  # pyright: ignore[reportArgumentType]
