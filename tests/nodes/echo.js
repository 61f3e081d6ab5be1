#!/usr/bin/env node
// An echo node, with an RPC helper for other workloads. To call a node or a service:
//   try { value = (await rpc("seq-kv", { type: "read", key: "sum" })).value }
//   catch (error) { if (error.code !== 20) throw error; value = 0 } // 20: key does not exist
const waiting = new Map() // msg_id -> callback for the reply
let me, nodes, last = 0

// Handlers by request type. A handler returns the fields to put in its reply.
const handlers = {
  init: body => { me = body.node_id; nodes = body.node_ids },
  echo: body => ({ echo: body.echo }),
}

const send = (dest, body) => console.log(JSON.stringify({ src: me, dest, body }))

const rpc = (dest, body) => new Promise((resolve, reject) => {
  waiting.set(++last, reply => reply.type !== "error" ? resolve(reply)
    : reject(Object.assign(new Error(reply.text), { code: reply.code })))
  send(dest, { ...body, msg_id: last })
})

require("readline").createInterface({ input: process.stdin }).on("line", async line => {
  const { src, body } = JSON.parse(line)
  if (body.in_reply_to) return waiting.get(body.in_reply_to)?.(body)
  const fields = await handlers[body.type](body, src)
  if (body.msg_id) send(src, { type: body.type + "_ok", in_reply_to: body.msg_id, ...fields })
})
