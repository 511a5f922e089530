// Connections to the nodes of one region.
import { isIP } from "node:net";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import { Client as Node, credentials, Metadata } from "@grpc/grpc-js";
import { Appender } from "./appender.js";
import type { AppendRequest } from "./generated/anabranch/v1/AppendRequest.js";
import type { OperateRequest } from "./generated/anabranch/v1/OperateRequest.js";
import { Aggregates, Events } from "./rpc.js";
import type { ClientOptions, Login } from "./types.js";
import { Watchdog } from "./watchdog.js";

const OPTIONS = {
  "grpc.max_receive_message_length": 64 << 20,
  // Pings end a read whose node has become silent.
  "grpc.keepalive_time_ms": 5000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.max_reconnect_backoff_ms": 1000,
  // With the default of 64 KiB, a node would wait for the client several times in each batch of a read.
  "grpc-node.flow_control_window": 1 << 20,
  "grpc.enable_channelz": 0,
};

function connect(endpoint: string, { tls, login }: ClientOptions): Node {
  const [scheme, address] = endpoint.replace(/\/$/, "").split("://");
  if (scheme === "https") {
    // gRPC sends the host as the server name of TLS, which must not be an IP address. So a placeholder is sent
    // instead. The certificate must still name the address.
    const host = address.replace(/:\d+$/, "").replace(/^\[|\]$/g, "");
    const verify = { checkServerIdentity: (_: string, cert: PeerCertificate) => checkServerIdentity(host, cert) };
    const secure = credentials.createSsl(tls?.ca, tls?.key, tls?.cert, isIP(host) ? verify : {});
    const options = isIP(host) ? { ...OPTIONS, "grpc.ssl_target_name_override": "ip-address.invalid" } : OPTIONS;
    return new Node(address, login ? secure.compose(ofCalls(login)) : secure, options);
  }
  if (scheme === "http" && !tls && !login) return new Node(address, credentials.createInsecure(), OPTIONS);
  throw new TypeError(`${endpoint} must begin with https://, or with http:// if there is no tls and no login`);
}

function ofCalls(login: Login) {
  return credentials.createFromMetadataGenerator((_, done) => {
    const metadata = new Metadata();
    if ("token" in login) metadata.set("authorization", `Bearer ${login.token().trim()}`);
    else metadata.set("authorization", `Basic ${Buffer.from(`${login.user}:${login.password}`).toString("base64")}`);
    done(null, metadata);
  });
}

export interface Appenders {
  events: Appender<AppendRequest>;
  operations: Appender<OperateRequest>;
}

/** Nodes of one region. Calls go to the same node until it fails. */
export class Nodes {
  readonly endpoints: string;
  readonly all: Node[];
  /** Open reads. Closing a connection does not end them. */
  readonly reads = new Set<{ cancel(): void }>();
  readonly watchdog: Watchdog;
  readonly appenders: Map<Node, Appenders>;
  /** Region that each node has named, in the order of their answers. Only the first one gets writes. */
  readonly named = new Map<Node, string>();
  current: Node;

  constructor(readonly name: string, endpoints: string[], options: ClientOptions, patienceMs: number) {
    if (endpoints.length === 0) throw new TypeError("endpoints must be a list of at least one address");
    this.endpoints = endpoints.join();
    this.all = endpoints.map((endpoint) => connect(endpoint, options));
    this.current = this.all[0];
    this.watchdog = new Watchdog(this.all, patienceMs);
    this.appenders = new Map(this.all.map((node) => [node, {
      events: new Appender(node, Events.Append, options.login),
      operations: new Appender(node, Aggregates.Operate, options.login),
    }]));
  }

  close(): void {
    for (const { events, operations } of this.appenders.values()) {
      events.close();
      operations.close();
    }
    for (const node of this.all) node.close();
    for (const read of this.reads) read.cancel();
  }
}
