"""A real llama-server with a small model, which is downloaded once and converted to GGUF under build/."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.nats_server import free_port

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
FILES = ("config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors")
"""The files are requested by name, because a mirror of the hub may be unable to list a repository."""
CACHE = Path(__file__).parents[2] / "build" / "llama"
CONTEXT = 1024
START_S = 120.0

# The model's own chat template has no tools. This one adds them in the Hermes format, which llama-server can parse.
# Like the templates of Mistral and Gemma, it refuses a history in which the roles do not alternate.
TEMPLATE = """\
{%- macro text(content) -%}
  {%- if content is string -%}{{- content -}}{%- else -%}
    {%- for part in content or [] -%}{{- part.text -}}{%- endfor -%}
  {%- endif -%}
{%- endmacro -%}
{%- set system = text(messages[0].content) if messages[0].role == 'system' else 'You are a helpful assistant.' -%}
{{- '<|im_start|>system\\n' + system -}}
{%- for tool in tools or [] -%}
  {{- '\\nTool: ' + tool.function | tojson -}}
{%- endfor -%}
{{- '<|im_end|>\\n' -}}
{%- for message in messages if message.role != 'system' -%}
  {%- if message.role == 'user' and not loop.first and loop.previtem.role != 'assistant' -%}
    {{- raise_exception('user and assistant must alternate') -}}
  {%- endif -%}
  {{- '<|im_start|>' + ('user\\nResult: ' if message.role == 'tool' else message.role + '\\n') -}}
  {{- text(message.content) -}}
  {%- for call in message.tool_calls or [] -%}
    {{- '<tool_call>\\n{"name": "' + call.function.name + '", "arguments": ' -}}
    {{- call.function.arguments | tojson + '}\\n</tool_call>' -}}
  {%- endfor -%}
  {{- '<|im_end|>\\n' -}}
{%- endfor -%}
{{- '<|im_start|>assistant\\n' if add_generation_prompt else '' -}}
"""


def model_file():
    """The model as a GGUF file."""
    path = CACHE / f"{MODEL.rpartition('/')[2]}-q8.gguf"
    if not path.exists():
        from huggingface_hub import hf_hub_download

        folder = CACHE / "download"
        for name in FILES:
            hf_hub_download(MODEL, name, local_dir=folder)
        unfinished = path.with_suffix(".part")
        _convert(folder, unfinished)
        unfinished.rename(path)
        shutil.rmtree(folder)
    return path


def _convert(folder, path):
    import gguf

    config = json.loads((folder / "config.json").read_text())
    writer = gguf.GGUFWriter(path, "llama")
    settings = {
        writer.add_block_count: "num_hidden_layers",
        writer.add_context_length: "max_position_embeddings",
        writer.add_embedding_length: "hidden_size",
        writer.add_feed_forward_length: "intermediate_size",
        writer.add_head_count: "num_attention_heads",
        writer.add_head_count_kv: "num_key_value_heads",
        writer.add_layer_norm_rms_eps: "rms_norm_eps",
        writer.add_rope_freq_base: "rope_theta",
    }
    for add, key in settings.items():
        add(config[key])
    _add_tokenizer(writer, folder)
    _add_weights(writer, folder, config)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def _add_tokenizer(writer, folder):
    import gguf
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(str(folder / "tokenizer.json"))
    ids, control = range(tokenizer.get_vocab_size()), tokenizer.get_added_tokens_decoder()
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list([tokenizer.id_to_token(number) for number in ids])
    writer.add_token_types([gguf.TokenType.CONTROL if number in control else gguf.TokenType.NORMAL for number in ids])
    writer.add_add_bos_token(False)
    gguf.SpecialVocab(folder, load_merges=True).add_to_gguf(writer)


def _add_weights(writer, folder, config):
    import gguf
    from safetensors.torch import load_file

    names = gguf.TensorNameMap(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    head_size = config["hidden_size"] // config["num_attention_heads"]
    eight_bits = gguf.GGMLQuantizationType.Q8_0
    for source, tensor in load_file(folder / "model.safetensors").items():
        name, values = names.get_name(source, try_suffixes=[".weight"]), tensor.float()
        if ".attn_q." in name or ".attn_k." in name:
            # For the rotary embedding, transformers pairs the two halves of a head, and llama.cpp pairs neighbours.
            values = values.unflatten(0, (-1, 2, head_size // 2)).transpose(1, 2).flatten(0, 2)
        if values.dim() == 1:
            writer.add_tensor(name, values.numpy())
        else:
            writer.add_tensor(name, gguf.quantize(values.numpy(), eight_bits), raw_dtype=eight_bits)


class LlamaServer:
    """A running server with one slot. `url` is for `Model`."""

    def __init__(self, port):
        self._root = f"http://127.0.0.1:{port}"
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.url = f"{self._root}/v1"

    def get(self, route):
        with self._opener.open(self._root + route, timeout=60) as response:
            return response.read().decode()

    def slot(self):
        """Whether the server is writing, and how many tokens its current or last answer has."""
        (slot,) = json.loads(self.get("/slots"))
        return slot["is_processing"], slot["next_token"][0]["n_decoded"]

    def written(self):
        """The tokens of all finished answers, by the server's own count."""
        return self._metric("tokens_predicted_total")

    def read(self):
        """The same for the questions."""
        return self._metric("prompt_tokens_total")

    def _metric(self, name):
        lines = self.get("/metrics").splitlines()
        return next(int(float(line.split()[1])) for line in lines if line.startswith(f"llamacpp:{name}"))


@contextmanager
def llama_server(folder):
    """Runs the server on a free loopback port. Its log is in `folder`."""
    program = shutil.which("llama-server")
    assert program, "llama-server is not on the PATH. Run these tests with `make llama`."
    model, log = model_file(), folder / "llama-server.log"
    port = free_port()
    (template := folder / "chat.jinja").write_text(TEMPLATE)
    command = [program, "--model", model, "--host", "127.0.0.1", "--port", str(port), "--ctx-size", str(CONTEXT)]
    command += ["--parallel", "1", "--threads", "1", "--jinja", "--chat-template-file", template]
    command += ["--slots", "--metrics", "--offline", "--no-webui"]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            server = LlamaServer(port)
            _wait_until_healthy(server, process, log)
            yield server
        finally:
            process.kill()


def _wait_until_healthy(server, process, log):
    until = time.monotonic() + START_S
    while process.poll() is None and time.monotonic() < until:
        with suppress(OSError):
            try:
                server.get("/health")
                return
            except urllib.error.HTTPError as loading:
                loading.close()
        time.sleep(0.1)
    raise RuntimeError(f"llama-server did not start:\n{log.read_text()[-2000:]}")
