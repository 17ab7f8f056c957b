"""A2A at ``/a2a/NAME``, for agents that answer `Ask`. The SDK reads and writes JSON-RPC and REST, in 1.0 and 0.3.

A task is a turn, and a ``contextId`` is a session. The SDK's own request handler runs each task in the server's
process, so we implement `RequestHandler` on top of `TaskManager`.

A2A's compatibility kit (a2a-tck, branch ``1.0-dev`` at 357c4a8) has 265 tests. Against an agent that answers with text
in durable turns, over JSON-RPC and REST, 118 pass, 130 are skipped for features that the gateway lacks, and 17 fail:

* Ten expect specific texts, files or data, or a message instead of a task.
* Three expect ``application/json`` over REST, where the SDK sends ``application/a2a+json``.
* Two fail although the gateway returns the error that A2A requires for an unsupported content type.
* Two fail because the SDK sends no ``Last-Modified`` with the card, and does not refuse a wrong ``Content-Type`` as the
  kit expects.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import NoReturn
from uuid import uuid4

from a2a import types as a2a
from a2a.server.context import ServerCallContext
from a2a.server.request_handlers.request_handler import RequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.routes.common import DefaultServerCallContextBuilder
from a2a.utils import errors
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH, DEFAULT_LIST_TASKS_PAGE_SIZE
from a2a.utils.proto_utils import validate_proto_required_fields
from a2a.utils.task import (
    ListTasksCursor,
    apply_history_length,
    decode_list_tasks_cursor,
    encode_list_tasks_cursor,
    validate_history_length,
    validate_page_size,
)
from google.protobuf.message import Message
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from ..conversations import Ask, Part
from ..errors import AgentBusError, NoResponders
from ._a2a_message_claim import MessageClaim
from ._a2a_task import ENDED, LiveTask, TaskEvent, text_of_part
from ._a2a_task_manager import KEEP_S, TaskManager, scope_of
from ._endings import Ending
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._idempotency import idempotent
from ._quota import ENTRY_BYTES
from ._responses import SlowResponse, while_connected

PATH = "/a2a/{agent}"
LONGEST_CONTEXT_ID = 1024
BINDINGS = ("JSONRPC", "HTTP+JSON")
ON_LEAVE = "agentbus.on_leave"
"""The key in a request's scope of the `ExitStack` that is closed when the request has ended."""
FAILURE = "agentbus.failure"
"""The key in a request's scope of the `Ending`, if the request has failed without a task to show."""
CLAIM = "agentbus.claim"
"""The key in a request's scope of its `MessageClaim`."""
SETTLED = ENDED | {a2a.TaskState.TASK_STATE_AUTH_REQUIRED}
"""The states in which a call without streaming returns."""
STREAMING_METHODS = ("SendStreamingMessage", "SubscribeToTask", "message/stream", "tasks/resubscribe")


@asynccontextmanager
async def a2a_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    async with aclosing(TaskManager(frontend.ctx, frontend.store.all)) as tasks:
        frontend.drain.interrupts.add(tasks.detach_readers)
        handler, contexts = _A2aHandler(frontend, tasks), _CallContextBuilder()
        made = [
            *create_jsonrpc_routes(handler, PATH, contexts, enable_v0_3_compat=True),
            *create_rest_routes(handler, contexts, enable_v0_3_compat=True, path_prefix=PATH),
        ]
        yield [
            Route(PATH + AGENT_CARD_WELL_KNOWN_PATH, partial(_card, frontend, "1.0")),
            # The fields of a card for 0.3 are not valid in 1.0, and clients ask for a card without naming a version.
            Route(f"{PATH}/0.3{AGENT_CARD_WELL_KNOWN_PATH}", partial(_card, frontend, "0.3")),
            # The SDK's last route is a mount at /{tenant}, which would match every path of the gateway.
            *(
                Route(each.path, _A2aEndpoint(frontend, each), methods=list(each.methods or ()))
                for each in made
                if isinstance(each, Route)
            ),
        ]


class _A2aEndpoint:
    """Runs a route of the SDK for a client that may use the agent, and cleans up when the client leaves."""

    def __init__(self, frontend: Frontend, route: Route) -> None:
        self._frontend, self._endpoint = frontend, route.endpoint

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with ExitStack() as on_leave:
            request = Request({**scope, ON_LEAVE: on_leave}, receive)
            if (agent := request.path_params["agent"]) not in client_of(request).agents:
                await self._frontend.entry(request, agent)  # raises status 404
            await request.body()
            response = await idempotent(self._frontend, request, agent, partial(self._respond, request), json_rpc=True)
            await response(scope, receive, send)

    async def _respond(self, request: Request) -> ASGIApp:
        """The SDK keeps its event streams alive, but not its JSON responses."""
        caller = caller_of(request)
        if caller.key:  # A repeated message finds its task through `MessageClaim`, so the agent needs no request id.
            await caller.key.set_repeatable(True)
            caller.key = None
        if await _is_streaming(request):
            return partial(self._stream, request)
        return SlowResponse(partial(self._run, request))

    async def _stream(self, request: Request, scope: Scope, receive: Receive, send: Send) -> None:
        await (await while_connected(scope, receive, partial(self._run, request)))(scope, receive, send)

    async def _run(self, request: Request) -> Response:
        response: Response = await self._endpoint(request)
        if response.status_code == 500 and (failure := request.scope.get(FAILURE)):  # JSON-RPC always has status 200.
            response.status_code = failure.status
            response.headers.update(failure.headers)
        return response


async def _is_streaming(request: Request) -> bool:
    if request.scope["path"].endswith((":stream", ":subscribe")):
        return True
    with suppress(ValueError, AttributeError):
        return (await request.json()).get("method") in STREAMING_METHODS
    return False


class _CallContextBuilder(DefaultServerCallContextBuilder):
    def build(self, request: Request) -> ServerCallContext:
        context = super().build(request)
        context.state["request"] = request
        return context


async def _card(frontend: Frontend, version: str, request: Request) -> Response:
    name = request.path_params["agent"]
    try:
        entry = await frontend.entry(request, name)
    except NoResponders:  # Clients need the card to read their tasks, which outlive the agent's process.
        if (entry := frontend.catalog.known.get(name)) is None:
            raise
    if entry.chat is None:
        raise HTTPException(404, f"the agent {name!r} does not answer Ask with Part, so it is not an A2A agent")
    doc, url = entry.description.doc or f"The agent {name}.", f"{frontend.base_url(request)}/a2a/{name}"
    card = a2a.AgentCard(
        name=name,
        description=doc,
        version=entry.description.version,
        supported_interfaces=[
            a2a.AgentInterface(url=url, protocol_binding=binding, protocol_version=version) for binding in BINDINGS
        ],
        capabilities=a2a.AgentCapabilities(streaming=True),
        default_input_modes=["text/plain", "application/json"],
        default_output_modes=["text/plain"],
        skills=[
            a2a.AgentSkill(id=entry.chat.name, name=entry.chat.name, description=entry.chat.doc or doc, tags=[name])
        ],
    )
    if frontend.needs_key:
        card.security_schemes["key"].http_auth_security_scheme.scheme = "bearer"
        card.security_requirements.add().schemes["key"].SetInParent()
    if (oauth := frontend.clients.oauth) is not None:
        discovery = f"{oauth.issuer.rstrip('/')}/.well-known/openid-configuration"
        card.security_schemes["oauth"].open_id_connect_security_scheme.open_id_connect_url = discovery
        card.security_requirements.add().schemes["oauth"].list.extend(oauth.scopes)
    (route,) = create_agent_card_routes(card, cache_control="private, max-age=60")
    return await route.endpoint(request)


@contextmanager
def _call(params: Message, context: ServerCallContext) -> Generator[str]:
    """Validate a call, yield the scope of its tasks, and convert the errors of agentbus to A2A's."""
    validate_proto_required_fields(params)
    request: Request = context.state["request"]
    try:
        yield scope_of(caller_of(request).owner, request.path_params["agent"])
    except AgentBusError as error:
        call = caller_of(request).call
        is_repeated = CLAIM in request.scope and request.scope[CLAIM].is_repeated
        ending = request.scope[FAILURE] = Ending(error, started=is_repeated or caller_of(request).started)
        raise ending.a2a_error(**({"taskId": call.id} if call and ending.started else {})) from None


def _text_of_message(message: a2a.Message) -> str:
    if any(part.WhichOneof("content") not in ("text", "data") for part in message.parts):
        raise errors.ContentTypeNotSupportedError(message="this agent takes text and JSON data, but no files")
    return "\n".join(text_of_part(part) for part in message.parts)


def _cursor_of(task: a2a.Task) -> ListTasksCursor:
    return ListTasksCursor(task.status.timestamp.ToNanoseconds(), task.id)


class _A2aHandler(RequestHandler):
    def __init__(self, frontend: Frontend, tasks: TaskManager) -> None:
        self._frontend, self._tasks = frontend, tasks

    async def _start_once(self, scope: str, params: a2a.SendMessageRequest, request: Request) -> LiveTask | str:
        """Return a new task, or the id of the task that the same message has started before."""
        message = params.message
        validate_history_length(params.configuration)
        if params.configuration.HasField("task_push_notification_config"):
            raise errors.PushNotificationNotSupportedError
        if message.task_id:
            await self._tasks.get(scope, message.task_id)
            raise errors.UnsupportedOperationError(message="a task is one turn. Send the contextId without the taskId")
        if len(message.context_id) > LONGEST_CONTEXT_ID:
            raise errors.InvalidParamsError(message=f"a contextId may have at most {LONGEST_CONTEXT_ID} characters")
        claim = request.scope[CLAIM] = MessageClaim(self._frontend, scope, message)
        message.context_id = message.context_id or uuid4().hex
        head = a2a.Task(context_id=message.context_id, history=[message])
        keys = [*{claim.key, claim.key_of(message)}]  # A repetition may have the context that we have chosen.
        try:
            return await claim.take() or await self._start(scope, head, keys, request)
        except BaseException:
            if not head.id:  # Nothing was sent.
                self._frontend.drain.spawn(claim.release(), "release an A2A message")
            raise

    async def _start(self, scope: str, head: a2a.Task, keys: Sequence[str], request: Request) -> LiveTask:
        agent = request.path_params["agent"]
        ask = Ask(text=_text_of_message(head.history[0]), session=head.context_id)
        chat = (await self._frontend.entry(request, agent)).chat
        if chat is None:
            raise errors.UnsupportedOperationError(message=f"the agent {agent!r} does not answer Ask with Part")
        frontend, caller = self._frontend, caller_of(request)
        frontend.drain.check_accepting()
        call = frontend.calls.call(
            caller, ask, Part, to=agent, behavior=chat, trace=trace_of(request), survives_stop=chat.durable
        )
        prepaid = min(head.ByteSize(), (await frontend.store.own()).max_value)
        await frontend.quotas.charge(caller.client, prepaid, KEEP_S)

        def charge_answer(size: int) -> None:
            frontend.quotas.add(caller.client, size + len(keys) * ENTRY_BYTES - prepaid, KEEP_S)

        try:
            task = await self._tasks.start(
                scope, head, call, durable=chat.durable, on_stored=charge_answer, message_keys=keys
            )
        except AgentBusError:
            if not head.id:  # Nothing was stored.
                frontend.quotas.add(caller.client, -prepaid - ENTRY_BYTES, KEEP_S)
            raise
        work = self._tasks.abandon_with(caller.client, scope, task)
        if work is not None and not task.durable:  # The task may run without a connection.
            frontend.drain.begin_work()
            work.add_done_callback(lambda _: frontend.drain.end_work())
        return task

    async def on_message_send(self, params: a2a.SendMessageRequest, context: ServerCallContext) -> a2a.Task:
        with _call(params, context) as scope, ExitStack() as on_leave:
            task = await self._start_once(scope, params, context.state["request"])
            if isinstance(task, str):
                find = self._tasks.get if params.configuration.return_immediately else self._tasks.rejoin
                found = await find(scope, task)
                settled = await found.wait_for(SETTLED) if isinstance(found, LiveTask) else found
                return apply_history_length(settled, params.configuration)
            if not params.configuration.return_immediately:
                on_leave.callback(self._tasks.abandon, scope, task)
                await task.wait_for(SETTLED)
                on_leave.pop_all()
            return apply_history_length(task.snapshot(), params.configuration)

    async def on_message_send_stream(
        self, params: a2a.SendMessageRequest, context: ServerCallContext
    ) -> AsyncGenerator[TaskEvent]:
        with _call(params, context) as scope:
            task = await self._start_once(scope, params, context.state["request"])
            if isinstance(task, str):
                task = await self._tasks.rejoin(scope, task)
            else:  # The SDK does not close this generator when the client leaves.
                context.state["request"].scope[ON_LEAVE].callback(self._tasks.abandon, scope, task)
            if isinstance(task, a2a.Task):
                yield apply_history_length(task, params.configuration)
                return
            async for event in task.events(from_start=True):
                yield apply_history_length(event, params.configuration) if isinstance(event, a2a.Task) else event

    async def on_subscribe_to_task(
        self, params: a2a.SubscribeToTaskRequest, context: ServerCallContext
    ) -> AsyncGenerator[TaskEvent]:
        with _call(params, context) as scope:
            task = await self._tasks.follow(scope, params.id)
            if task is None:
                raise errors.UnsupportedOperationError(
                    message="the task has ended, or is not durable and runs in another gateway process. Use GetTask"
                )
            async for event in task.events():
                yield event

    async def on_get_task(self, params: a2a.GetTaskRequest, context: ServerCallContext) -> a2a.Task:
        with _call(params, context) as scope:
            validate_history_length(params)
            return apply_history_length(await self._tasks.get(scope, params.id), params)

    async def on_cancel_task(self, params: a2a.CancelTaskRequest, context: ServerCallContext) -> a2a.Task:
        with _call(params, context) as scope:
            return await self._tasks.cancel(scope, params.id, client_of(context.state["request"]).ctx)

    async def on_list_tasks(self, params: a2a.ListTasksRequest, context: ServerCallContext) -> a2a.ListTasksResponse:
        with _call(params, context) as scope:
            validate_history_length(params)
            size = params.page_size if params.HasField("page_size") else DEFAULT_LIST_TASKS_PAGE_SIZE
            validate_page_size(size)
            last = decode_list_tasks_cursor(params.page_token) if params.page_token else None
            if params.page_token and last is None:
                raise errors.InvalidParamsError(message="the pageToken is not valid. Send the last nextPageToken")
            tasks = [
                task
                for task in await self._tasks.get_all(scope)
                if params.context_id in ("", task.context_id)
                and params.status in (a2a.TaskState.TASK_STATE_UNSPECIFIED, task.status.state)
                and task.status.timestamp.ToNanoseconds() >= params.status_timestamp_after.ToNanoseconds()
            ]
        tasks.sort(key=lambda task: _cursor_of(task).sort_key(), reverse=True)
        rest = [task for task in tasks if last is None or _cursor_of(task).sort_key() < last.sort_key()]
        page = [apply_history_length(task, params) for task in rest[:size]]
        for task in () if params.include_artifacts else page:
            task.ClearField("artifacts")
        token = encode_list_tasks_cursor(_cursor_of(page[-1])) if len(rest) > size else ""
        return a2a.ListTasksResponse(tasks=page, page_size=size, total_size=len(tasks), next_page_token=token)

    async def _no_push_notifications(self, params: object, context: ServerCallContext) -> NoReturn:
        raise errors.PushNotificationNotSupportedError

    on_create_task_push_notification_config = on_get_task_push_notification_config = _no_push_notifications
    on_list_task_push_notification_configs = on_delete_task_push_notification_config = _no_push_notifications

    async def on_get_extended_agent_card(self, params: object, context: ServerCallContext) -> NoReturn:
        raise errors.UnsupportedOperationError(message="this agent has no extended card")
