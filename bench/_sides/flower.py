"""Flower's side: federated averaging of handwritten digits in its simulation.

Runs in an environment of its own, with ``flwr[simulation]`` and numpy. `bench.learning.digits` starts it by an import,
so that Ray's processes can import it, too.
"""
# Flower is not installed where types are checked.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import sys
import time
from functools import cache

import numpy as np
from flwr.client import ClientApp, NumPyClient
from flwr.common import ndarrays_to_parameters, parameters_to_ndarrays
from flwr.server import Server, ServerApp, ServerAppComponents, ServerConfig, SimpleClientManager
from flwr.server.client_proxy import ClientProxy
from flwr.server.strategy import FedAvg
from flwr.simulation import run_simulation

from agentbus.demos.learn import _digits_dataset as digits

from .unequal_sites import unequal_parts

BACKEND = {
    "client_resources": {"num_cpus": 1, "num_gpus": 0.0},
    "init_args": {"include_dashboard": False, "_node_ip_address": "127.0.0.1"},
}


@cache
def parts(sites: str) -> list[digits.Images]:
    """Return the clients' data, which each process loads once. `sites` is a number of equal sites, or "unequal"."""
    return unequal_parts() if sites == "unequal" else digits.parts(digits.load("f8")[0], int(sites))


class Client(NumPyClient):
    """Trains on its partition of the data."""

    def __init__(self, images: digits.Images) -> None:
        self.images = images

    def fit(self, parameters, config):
        new, loss = digits.train(parameters, self.images, seed=config["round"])
        return new, len(self.images.y), {"loss": loss}


class LocalProxy(ClientProxy):
    """Connects Flower's server to a client in the same process."""

    get_properties = get_parameters = evaluate = reconnect = None  # The strategy only trains.

    def __init__(self, number: int, images: digits.Images) -> None:
        super().__init__(str(number))
        self.client = Client(images).to_client()

    def fit(self, ins, timeout, group_id):
        return self.client.fit(ins)


class Averaging(FedAvg):
    """Records the weights and the end time of each round."""

    def aggregate_fit(self, server_round, results, failures):
        assert not failures, failures
        found = super().aggregate_fit(server_round, results, failures)
        self.times.append(time.monotonic())
        self.weights = parameters_to_ndarrays(found[0])
        return found


def main() -> None:
    """Takes rounds, sites and a file from the command line. Writes the weights, and when each round was over."""
    rounds, sites, file = int(sys.argv[1]), sys.argv[2], sys.argv[3]
    clients = len(parts(sites))
    averaging = Averaging(
        fraction_evaluate=0.0,
        min_fit_clients=clients,
        min_available_clients=clients,
        initial_parameters=ndarrays_to_parameters(digits.start("f8")),
        on_fit_config_fn=lambda number: {"round": number},
    )
    averaging.times = []

    def client(context):
        number = int(context.node_config["partition-id"])
        return Client(parts(sites)[number]).to_client()

    def server(context):
        return ServerAppComponents(strategy=averaging, config=ServerConfig(num_rounds=rounds))

    if sites == "unequal":  # Only the accuracy is compared, which needs no Ray. Ray fails to start on a busy machine.
        manager = SimpleClientManager()
        for number, images in enumerate(parts(sites)):
            manager.register(LocalProxy(number, images))
        Server(client_manager=manager, strategy=averaging).fit(rounds, timeout=None)
    else:
        run_simulation(ServerApp(server_fn=server), ClientApp(client_fn=client), clients, backend_config=BACKEND)
    np.savez(file, *averaging.weights, times=averaging.times)
