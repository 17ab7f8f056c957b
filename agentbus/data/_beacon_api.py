"""The requests and responses of GA4GH Beacon v2. All answers have the granularity ``boolean``.

Reference: https://docs.genomebeacons.org, framework release 2.1.1.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, cast

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from .._support._validation import shown
from .._web import web_app
from ..errors import Busy, Refused
from ._beacon_queries import VariantQuestion, parse_question

API_VERSION = "v2.1.1"
MAX_BODY_BYTES = 1 << 18
GRANULARITIES = ("boolean", "count", "record")
VARIANTS = {"entityType": "genomicVariant", "schema": "ga4gh-beacon-variant-v2.0.0"}
_SCHEMAS = f"https://raw.githubusercontent.com/ga4gh-beacon/beacon-v2/{API_VERSION}"
_DESCRIPTION = "Answers whether an allele is known, at /g_variants with the granularity boolean."
_ENTRY_TYPES = {
    "genomicVariant": {
        "id": "genomicVariant",
        "name": "Genomic variants",
        "partOfSpecification": f"Beacon {API_VERSION}",
        "defaultSchema": {
            "id": VARIANTS["schema"],
            "name": "Default schema for a genomic variation",
            "referenceToSchemaDefinition": (
                f"{_SCHEMAS}/models/json/beacon-v2-default-model/genomicVariations/defaultSchema.json"
            ),
        },
        "nonFilteredQueriesAllowed": False,
    }
}
_CONFIGURATION = {
    "$schema": f"{_SCHEMAS}/framework/json/configuration/beaconConfigurationSchema.json",
    "maturityAttributes": {"productionStatus": "PROD"},
    "securityAttributes": {"defaultGranularity": "boolean", "securityLevels": ["PUBLIC"]},
    "entryTypes": _ENTRY_TYPES,
}


class BeaconApi:
    """The routes of a beacon.

    Args:
        exists: Answers a question. It raises `Refused` for a wrong question, and `Busy` if the answer is unknown.
    """

    def __init__(self, beacon_id: str, organization: str, exists: Callable[[VariantQuestion], Awaitable[bool]]) -> None:
        self._id = beacon_id
        self._organization = organization
        self._exists = exists

    def app(self, host: str, public_url: str) -> Starlette:
        pages = {
            "/info": self._info,
            "/service-info": partial(self._service_info, public_url),
            "/configuration": partial(self._constant, _CONFIGURATION),
            "/entry_types": partial(self._constant, {"entryTypes": _ENTRY_TYPES}),
            "/map": partial(self._map, public_url),
            "/filtering_terms": partial(self._constant, {"filteringTerms": []}),
        }
        routes = [
            Route("/", self._info),
            *(Route(path + end, page) for path, page in pages.items() for end in ("", "/")),
        ]
        routes += [Route(path, self._variants, methods=["GET", "POST"]) for path in ("/g_variants", "/g_variants/")]
        app = web_app(routes, host=host, public_url=public_url, max_body_bytes=MAX_BODY_BYTES)
        app.add_exception_handler(HTTPException, self._no_route)
        return app

    async def _info(self, request: Request) -> Response:
        info = {
            "id": self._id,
            "name": f"Beacon of {self._organization}",
            "apiVersion": API_VERSION,
            "environment": "prod",
            "organization": {"id": self._organization, "name": self._organization},
            "description": _DESCRIPTION,
        }
        return _json({"meta": self._meta(), "response": info})

    async def _service_info(self, public_url: str, request: Request) -> Response:
        return _json(
            {
                "id": self._id,
                "name": f"Beacon of {self._organization}",
                "type": {"group": "org.ga4gh", "artifact": "beacon", "version": API_VERSION},
                "organization": {"name": self._organization, "url": _root(public_url, request)},
                "version": API_VERSION,
                "environment": "prod",
                "description": _DESCRIPTION,
            }
        )

    async def _map(self, public_url: str, request: Request) -> Response:
        variants = {"entryType": "genomicVariant", "rootUrl": f"{_root(public_url, request)}/g_variants"}
        schema = f"{_SCHEMAS}/framework/json/configuration/beaconMapSchema.json"
        return await self._constant({"$schema": schema, "endpointSets": {"genomicVariant": variants}}, request)

    async def _constant(self, response: Mapping[str, Any], request: Request) -> Response:
        return _json({"meta": self._meta(), "response": response})

    async def _variants(self, request: Request) -> Response:
        granularity = "boolean"
        try:
            given = _from_body(await request.body()) if request.method == "POST" else {}
            for name, value in request.query_params.multi_items():
                _add(given, {name: value})
            asked = given.pop("requestedGranularity", None) or "boolean"
            if asked not in GRANULARITIES:
                raise Refused(f"the granularity {shown(asked)} is unknown. Use requestedGranularity=boolean")
            granularity = asked  # The standard lets a beacon answer with less detail than was requested.
            exists = await self._exists(parse_question(given))
        except (Refused, Busy) as error:
            return self._error(400 if isinstance(error, Refused) else 503, str(error), granularity)
        meta = self._query_meta(granularity) | {"returnedSchemas": [VARIANTS]}
        return _json({"meta": meta, "responseSummary": {"exists": exists}})

    async def _no_route(self, request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        response = self._error(error.status_code, "this beacon answers queries only at /g_variants. See GET /map")
        response.headers.update(error.headers or {})
        return response

    def _error(self, status: int, message: str, granularity: str = "boolean") -> Response:
        error = {"errorCode": status, "errorMessage": message}
        return _json({"meta": self._query_meta(granularity), "error": error}, status)

    def _meta(self) -> dict[str, Any]:
        return {"beaconId": self._id, "apiVersion": API_VERSION, "returnedSchemas": []}

    def _query_meta(self, granularity: str) -> dict[str, Any]:
        summary: dict[str, Any] = {
            "apiVersion": API_VERSION,
            "requestedSchemas": [],
            "pagination": {},
            "requestedGranularity": granularity,
        }
        return self._meta() | {"returnedGranularity": "boolean", "receivedRequestSummary": summary}


def _root(public_url: str, request: Request) -> str:
    return (public_url or str(request.base_url)).rstrip("/")


def _json(content: Mapping[str, Any], status: int = 200) -> Response:
    return Response(json.dumps(content), status, media_type="application/json")


def _from_body(body: bytes) -> dict[str, Any]:
    """Return all parameters of a POST request in one mapping, as a GET request has them."""
    try:
        content = json.loads(body or b"{}")
    except ValueError, RecursionError:
        raise Refused('the body is not JSON. Send {"meta": {...}, "query": {"requestParameters": {...}}}') from None
    given = _object("the body", content)
    given.pop("meta", None)
    # The framework's schema wants the parameters below the name of the entry type. Most clients leave that level out.
    for level in ("query", "requestParameters", "g_variant", "genomicVariant"):
        _add(given, _object(level, given.pop(level, {})))
        given.pop("$schema", None)
    return given


def _object(name: str, value: object) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise Refused(f"{name} is not a JSON object. Write it in braces")
    return cast("dict[str, Any]", value)


def _add(given: dict[str, Any], more: Mapping[str, Any]) -> None:
    if twice := given.keys() & more.keys():
        raise Refused(
            f"{shown(min(twice))} is given twice. Give it once, with a comma between the positions of a bracket"
        )
    given.update(more)
