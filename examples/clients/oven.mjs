// An agent named `oven`, which Python programs call with `plain=True`. Run it like client.mjs.
import { connect, headers } from "@nats-io/transport-node";
import protobuf from "protobufjs";

const nc = await connect({
  servers: process.env.SERVER ?? "127.0.0.1:4222",
  user: "agentbus",
  pass: process.env.PASSWORD,
});

const { root } = protobuf.parse(`syntax = "proto3"; message Target { string room = 1; double celsius = 2; }`);
const Target = root.lookupType("Target");

nc.subscribe("default.to.oven.climate-Target", {
  queue: "oven",
  callback: (_, request) => {
    const target = Target.decode(request.data);
    if (target.celsius <= 250) return request.respond(Target.encode(target).finish());
    const error = headers();
    error.set("Nats-Service-Error-Code", "403");
    error.set("Nats-Service-Error", "an oven heats to 250 °C at most");
    request.respond("", { headers: error });
  },
});
await nc.flush();
console.log("ready");
