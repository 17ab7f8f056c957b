// Read the streaming reply of the stove in boiler.py, chunk by chunk. Run it like client.mjs.
import { connect, createInbox, headers } from "@nats-io/transport-node";

const nc = await connect({
  servers: process.env.SERVER ?? "127.0.0.1:4222",
  user: "agentbus",
  pass: process.env.PASSWORD,
});

function json(more = {}) {
  const made = headers();
  for (const [name, value] of Object.entries({ "Content-Type": "application/json", ...more })) made.set(name, value);
  return made;
}

// Yield the chunks. Leaving the loop unsubscribes, which cancels the agent's handler.
async function* stream(subject, message, idle = 10000) {
  const inbox = createInbox();
  const answer = nc.subscribe(inbox);
  const stop = () => answer.unsubscribe();
  let timer = setTimeout(stop, idle);
  let number = 0;
  nc.publish(subject, JSON.stringify(message), { reply: inbox, headers: json() });
  try {
    for await (const part of answer) {
      clearTimeout(timer);
      const header = (name) => part.headers?.get(name);
      if (part.headers?.code === 503) throw new Error("no agent listens");
      if (header("Nats-Service-Error")) throw new Error(header("Nats-Service-Error"));
      if (header("Agentbus-Parts") === `${number}`) return;
      if (header("Agentbus-Part") !== `${++number}`) throw new Error("parts are missing");
      yield part.json();
      timer = setTimeout(stop, idle);
    }
    throw new Error(`no part for ${idle} ms`);
  } finally {
    clearTimeout(timer);
    stop();
  }
}

for await (const { celsius } of stream("default.to.stove.climate-Target", { room: "kitchen" })) console.log(celsius);
await nc.close();
