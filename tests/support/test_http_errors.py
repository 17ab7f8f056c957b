"""The statuses and `Retry-After` headers that real HTTP clients report."""

import asyncio
import urllib.error

import aiohttp
import httpx
import openai
import pytest
import requests

from agentbus._support._failure_classification import classify
from agentbus._support._retry_after import retry_after_of
from harness.nats_server import free_port
from tests.support.failure_kinds import BUG, OUTAGE, behind_request
from tests.support.test_outage_errors import get_with_aiohttp, get_with_requests, get_with_urllib


async def get_with_httpx(url):
    async with httpx.AsyncClient(verify=False) as client:  # Loading the certificates is slow.
        (await client.get(url)).raise_for_status()


async def get_with_openai(url):
    http = openai.DefaultAsyncHttpxClient(verify=False)
    async with openai.AsyncOpenAI(base_url=url, api_key="none", max_retries=0, http_client=http) as client:
        await client.get("/", cast_to=object)


async def error_for(get, status):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 %d No\r\nretry-after: 7\r\nConnection: close\r\nContent-Length: 0\r\n\r\n" % status)
        writer.close()

    port = free_port()
    async with await asyncio.start_server(serve, "127.0.0.1", port):
        with pytest.raises(Exception, match=str(status)) as caught:
            await get(f"http://127.0.0.1:{port}")
    if isinstance(caught.value, urllib.error.HTTPError):
        caught.value.close()
    return caught.value


def treatment(error):
    assert not classify(error).unrecognized
    return classify(error).kind, classify(error).wait_out, retry_after_of(error).wait_s(0.0)


@pytest.mark.parametrize("get", [get_with_httpx, get_with_aiohttp, get_with_requests, get_with_urllib, get_with_openai])
async def test_http_status_decides_the_treatment(get, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    for status in (408, 429, 500, 501, 503, 522, 529):
        error = await error_for(get, status)
        assert treatment(error) == treatment(behind_request(error)) == (OUTAGE, True, 7), status
    for status in (400, 404, 409, 422, 499):
        error = await error_for(get, status)
        assert treatment(error) == treatment(behind_request(error)) == (BUG, False, 0), status
    for status in (401, 403):
        error = await error_for(get, status)
        assert treatment(error) == (BUG, get in (get_with_requests, get_with_urllib), 0), status
        assert treatment(behind_request(error)) == (BUG, False, 0), status


async def test_status_is_found_after_the_retries_of_requests(monkeypatch):
    async def get(url):
        retries = requests.adapters.Retry(total=0, status_forcelist=[404, 503])
        with requests.Session() as session:
            session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retries))
            await asyncio.to_thread(session.get, url)

    monkeypatch.setenv("no_proxy", "*")
    assert treatment(await error_for(get, 503)) == (OUTAGE, True, 0)
    assert treatment(await error_for(get, 404)) == (BUG, False, 0)
    assert treatment(requests.exceptions.RetryError()) == (BUG, True, 0)


@pytest.mark.parametrize("name", ["status_code", "http_status"])
def test_status_of_any_other_client_is_read_from_its_usual_attribute(name):
    def error(status):
        return type("ApiError", (Exception,), {name: status, "headers": {"Retry-After": "7"}})()

    assert treatment(error(529)) == (OUTAGE, True, 7)
    assert treatment(error(402)) == (BUG, False, 0)
    assert all(classify(error(status)).unrecognized for status in (None, "failed", 1, 200, 1062))


def test_http_error_without_a_response_or_headers_is_classified():
    assert treatment(requests.HTTPError("no response")) == (BUG, True, 0)
    assert treatment(requests.HTTPError(response=requests.Response())) == (BUG, True, 0)
    assert treatment(aiohttp.ClientResponseError(None, (), status=503)) == (OUTAGE, True, 0)
