openapi: 3.1.0
info:
  title: Anabranch
  version: "1"
  description: >-
    Appends, reads, subscriptions, aggregates, consumer groups, timers and residency rules. Unknown fields and parameters are refused.
    Answers may gain fields, and errors may gain names.
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers: [{url: /}]
# No header is needed with a user's certificate, or while access control is off.
security: [{password: []}, {token: []}, {}]

paths:
  /v1/streams/{stream}:
    parameters: [{$ref: "#/components/parameters/stream"}]
    post:
      operationId: append
      summary: Append events, all or none
      parameters:
        - $ref: "#/components/parameters/Idempotency-Key"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Append"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Appended"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
    get:
      operationId: readStream
      summary: Read a stream
      parameters: &page
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/direction"
        - $ref: "#/components/parameters/with_cursor"
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/revision"
        - $ref: "#/components/parameters/position"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/order"
        - $ref: "#/components/parameters/type"
        - $ref: "#/components/parameters/tag"
        - $ref: "#/components/parameters/query"
        - $ref: "#/components/parameters/stream_prefix"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/before"
        - $ref: "#/components/parameters/upcast"
        - $ref: "#/components/parameters/conflicts"
        - $ref: "#/components/parameters/payloads_required"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/poll_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Page"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/streams/{stream}/follow:
    parameters: [{$ref: "#/components/parameters/stream"}]
    get:
      operationId: followStream
      summary: Subscribe to a stream
      parameters: &follow
        - $ref: "#/components/parameters/Last-Event-ID"
        - $ref: "#/components/parameters/access_token"
        - $ref: "#/components/parameters/heartbeat_ms"
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/revision"
        - $ref: "#/components/parameters/position"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/order"
        - $ref: "#/components/parameters/type"
        - $ref: "#/components/parameters/tag"
        - $ref: "#/components/parameters/query"
        - $ref: "#/components/parameters/stream_prefix"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/before"
        - $ref: "#/components/parameters/upcast"
        - $ref: "#/components/parameters/conflicts"
        - $ref: "#/components/parameters/payloads_required"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {$ref: "#/components/responses/Events"}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/categories/{category}:
    parameters: [{$ref: "#/components/parameters/category"}]
    get:
      operationId: readCategory
      summary: Read a category
      parameters: *page
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Page"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/categories/{category}/follow:
    parameters: [{$ref: "#/components/parameters/category"}]
    get:
      operationId: followCategory
      summary: Subscribe to a category
      parameters: *follow
      responses:
        "200": {$ref: "#/components/responses/Events"}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/events:
    get:
      operationId: readAll
      summary: Read all events
      parameters: *page
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Page"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/events/follow:
    get:
      operationId: followAll
      summary: Subscribe to all events
      parameters: *follow
      responses:
        "200": {$ref: "#/components/responses/Events"}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/streams:
    get:
      operationId: listStreams
      summary: List streams by name
      parameters:
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/after"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Streams"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/definitions:
    post:
      operationId: define
      summary: Define the aggregates of a category
      parameters:
        - $ref: "#/components/parameters/force"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Definition"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Changed"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/aggregates/{stream}:
    parameters: [{$ref: "#/components/parameters/stream"}]
    get:
      operationId: getAggregate
      summary: Get an aggregate
      parameters:
        - $ref: "#/components/parameters/final"
        - $ref: "#/components/parameters/select"
        - $ref: "#/components/parameters/top"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Aggregate"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
    post:
      operationId: changeAggregate
      summary: Apply operations to an aggregate
      parameters:
        - $ref: "#/components/parameters/Idempotency-Key"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Operations"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Appended"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/aggregates/{stream}/follow:
    parameters: [{$ref: "#/components/parameters/stream"}]
    get:
      operationId: followAggregate
      summary: Watch an aggregate
      parameters:
        - $ref: "#/components/parameters/Last-Event-ID"
        - $ref: "#/components/parameters/access_token"
        - $ref: "#/components/parameters/final"
        - $ref: "#/components/parameters/select"
        - $ref: "#/components/parameters/top"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {$ref: "#/components/responses/Values"}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/categories/{category}/aggregates:
    parameters: [{$ref: "#/components/parameters/category"}]
    get:
      operationId: listAggregates
      summary: List aggregates by stream
      parameters:
        - {name: where, in: query, description: "Conditions that must all hold, such as `left < 3`.", schema: {type: array, maxItems: 16, items: {type: string}}}
        - $ref: "#/components/parameters/select"
        - $ref: "#/components/parameters/top"
        - $ref: "#/components/parameters/after"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Aggregates"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/categories/{category}/aggregates/changes:
    parameters: [{$ref: "#/components/parameters/category"}]
    get:
      operationId: listChangedAggregates
      summary: List the aggregates that have changed since a cursor
      parameters:
        - {name: cursor, in: query, description: "Cursor of the last answer. Without it, the answers begin with all aggregates.", schema: {$ref: "#/components/schemas/Hex"}}
        - {name: poll_ms, in: query, description: "Longest wait for a change.", schema: {type: integer, minimum: 0, maximum: 30000, default: 0}}
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/wait_ms"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/ChangedAggregates"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/groups/{group}:
    parameters: [{$ref: "#/components/parameters/group"}]
    put:
      operationId: createGroup
      summary: Create a consumer group
      parameters:
        - $ref: "#/components/parameters/session_token"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/GroupSettings"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Changed"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
    get:
      operationId: describeGroup
      summary: Get the lag of a group
      parameters:
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Group"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
    delete:
      operationId: deleteGroup
      summary: Delete a group
      parameters:
        - {name: drop_parked, in: query, description: "Delete the group although it has parked events.", schema: {type: boolean, default: false}}
        - $ref: "#/components/parameters/session_token"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Changed"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/groups/{group}/fetch:
    parameters: [{$ref: "#/components/parameters/group"}]
    post:
      operationId: fetch
      summary: Take events of a group
      parameters:
        - $ref: "#/components/parameters/session_token"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Fetch"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Fetched"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/groups/{group}/ack:
    parameters: [{$ref: "#/components/parameters/group"}]
    post:
      operationId: acknowledge
      summary: Acknowledge, retry or park events
      parameters:
        - $ref: "#/components/parameters/session_token"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Ack"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Acknowledged"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/give-up:
    post:
      operationId: giveUp
      summary: Remove lost events from a session token and a cursor
      parameters:
        - $ref: "#/components/parameters/session_token"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                cursor: {$ref: "#/components/schemas/Hex"}
                missing: {type: boolean, default: false, description: "Also remove the events that this region lacks, but that may still come."}
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [session_token, lost]
                properties:
                  session_token: {$ref: "#/components/schemas/Hex"}
                  cursor: {$ref: "#/components/schemas/Hex"}
                  lost: {type: array, items: {$ref: "#/components/schemas/Lost"}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/timers:
    get:
      operationId: listTimers
      summary: List the timers that have not fired yet, the earliest first
      parameters:
        - {name: stream, in: query, description: "Only the timers of this stream, by id.", schema: {$ref: "#/components/schemas/Name"}}
        - {name: after, in: query, description: "The `next` of the page before.", schema: {type: string}}
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/Timers"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/residency:
    get:
      operationId: listResidency
      summary: List the residency rules
      parameters:
        - $ref: "#/components/parameters/session_token"
        - $ref: "#/components/parameters/Anabranch-Linearizable"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/ResidencyRules"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
  /v1/residency/{category}:
    parameters:
      - {name: category, in: path, required: true, description: "Or a pattern that ends in *.", schema: {$ref: "#/components/schemas/Name"}, example: patient}
    put:
      operationId: setResidency
      summary: Keep the payloads of new events in some regions
      parameters:
        - $ref: "#/components/parameters/session_token"
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Residency"}}}}
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/ResidencyChanged"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}
    delete:
      operationId: removeResidency
      summary: Remove a residency rule
      parameters:
        - $ref: "#/components/parameters/session_token"
      responses:
        "200": {description: OK, content: {application/json: {schema: {$ref: "#/components/schemas/ResidencyChanged"}}}}
        "414": {$ref: "#/components/responses/LongHead"}
        "431": {$ref: "#/components/responses/LongHead"}
        default: {$ref: "#/components/responses/Failure"}

components:
  securitySchemes:
    password: {type: http, scheme: basic}
    token: {type: http, scheme: bearer, bearerFormat: JWT}

  responses:
    LongHead: {description: The address and the headers have more than 64 KiB. There is no body.}
    Failure:
      description: >-
        An error. Nothing was written, unless it is `unknown`, `forgotten` or `regions_short`.
        Retry 429 and 503 after `Retry-After`, and `unknown` with the same `Idempotency-Key`.
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}
    Events:
      description: >-
        Server-sent events. A message without a name holds an Event, and each `id` is a cursor. `caught_up`, `fell_behind` and
        `heartbeat` hold `blocked_by` and `session_token`. `failure` holds an Error, and is the last message.
      content: {text/event-stream: {schema: {type: string}}}
    Values:
      description: Server-sent events. A message without a name holds the Aggregate. `failure` holds an Error, and is the last message.
      content: {text/event-stream: {schema: {type: string}}}

  parameters:
    stream: {name: stream, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}, example: cart-1}
    category: {name: category, in: path, required: true, schema: {$ref: "#/components/schemas/Name"}, example: cart}
    group: {name: group, in: path, required: true, schema: {type: string, pattern: "^[A-Za-z0-9._-]{1,100}$"}, example: billing}
    Idempotency-Key:
      name: Idempotency-Key
      in: header
      description: Name of this append, within its user and stream. A retry gets the first result.
      schema: {type: string, minLength: 1, maxLength: 255}
    Anabranch-Linearizable:
      name: Anabranch-Linearizable
      in: header
      description: True to see everything that the region has acknowledged, at any node and without a session token.
      schema: {type: boolean}
    poll_ms:
      name: poll_ms
      in: query
      description: Longest wait for a new event, if the page would be empty. Only for forward reads.
      schema: {type: integer, minimum: 0, maximum: 30000, default: 0}
    Last-Event-ID:
      name: Last-Event-ID
      in: header
      description: Id of the last message received, in any region. It replaces any other starting point.
      schema: {$ref: "#/components/schemas/Hex"}
    access_token:
      name: access_token
      in: query
      description: JWT, for callers that cannot set a header.
      schema: {type: string}
    session_token:
      name: session_token
      in: query
      description: Token of an earlier answer. The node first waits until it holds all that the token covers.
      schema: {$ref: "#/components/schemas/Hex"}
    wait_ms:
      name: wait_ms
      in: query
      description: Longest wait for the session token and the cursor.
      schema: {type: integer, minimum: 1, maximum: 60000, default: 1000}
    from:
      name: from
      in: query
      description: Starting point. Give at most one of from, revision, position and cursor.
      schema: {type: string, enum: [start, end]}
    revision:
      name: revision
      in: query
      description: First revision. Only for a stream in regional order.
      schema: {type: integer, format: int64, minimum: 0}
    position:
      name: position
      in: query
      description: First position, in the order of the read.
      schema: {type: integer, format: int64, minimum: 0}
    cursor:
      name: cursor
      in: query
      description: Cursor of an earlier forward read with the same path, order and filter.
      schema: {$ref: "#/components/schemas/Hex"}
    order:
      name: order
      in: query
      description: Order of arrival in this region, or the order that all regions share.
      schema: {type: string, enum: [regional, global], default: regional}
    direction:
      name: direction
      in: query
      description: Backward reads begin at the end, and have a cursor only with `with_cursor`.
      schema: {type: string, enum: [forwards, backwards], default: forwards}
    with_cursor:
      name: with_cursor
      in: query
      description: Give a backward read a cursor for a condition. The read must begin at the end, in regional order.
      schema: {type: boolean, default: false}
    limit:
      name: limit
      in: query
      description: Largest size of the page.
      schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
    type:
      name: type
      in: query
      description: Only events of these types.
      schema: {$ref: "#/components/schemas/Names"}
    tag:
      name: tag
      in: query
      description: Only events that have all of these tags.
      schema: {$ref: "#/components/schemas/Tags"}
    query:
      name: query
      in: query
      description: Only events that match this Query, written as JSON.
      schema: {type: string}
      example: '[{"types":["Enrolled"],"tags":["course:logic"]}]'
    stream_prefix:
      name: stream_prefix
      in: query
      description: Only streams that begin so.
      schema: {$ref: "#/components/schemas/Names"}
    since:
      name: since
      in: query
      description: Only events of this time or later.
      schema: {type: string, format: date-time}
    before:
      name: before
      in: query
      description: Only events before this time.
      schema: {type: string, format: date-time}
    upcast:
      name: upcast
      in: query
      description: Apply the upcasters of the schema.
      schema: {type: boolean, default: false}
    conflicts:
      name: conflicts
      in: query
      description: Mark concurrent events.
      schema: {type: boolean, default: false}
    payloads_required:
      name: payloads_required
      in: query
      description: Fail with `withheld` at an event whose payload is not in this region. False gives a placeholder instead.
      schema: {type: boolean, default: true}
    heartbeat_ms:
      name: heartbeat_ms
      in: query
      description: Silence after which a heartbeat is sent.
      schema: {type: integer, minimum: 100, maximum: 60000, default: 5000}
    final:
      name: final
      in: query
      description: Count only events whose place in the global order is final.
      schema: {type: boolean, default: false}
    select:
      name: select
      in: query
      description: Only these fields, or keys of maps, such as `points[ada]`.
      schema: {type: array, items: {type: string, minLength: 1}}
    top:
      name: top
      in: query
      description: Show each whole map of counters, max, min or lww-register as an array of this many best entries.
      schema: {type: integer, minimum: 1, maximum: 1000}
    force:
      name: force
      in: query
      description: Declare the version even if stored operations or events stop counting.
      schema: {type: boolean, default: false}
    prefix:
      name: prefix
      in: query
      description: Only names that begin so.
      schema: {type: string}
    after:
      name: after
      in: query
      description: The `next` of the page before.
      schema: {type: string}

  schemas:
    Hex: {type: string, pattern: "^([0-9a-fA-F]{2})*$"}
    Name: {type: string, minLength: 1, maxLength: 512}
    Names: {type: array, maxItems: 256, items: {$ref: "#/components/schemas/Name"}}
    Receipts: {type: array, maxItems: 500, items: {$ref: "#/components/schemas/Hex"}}
    Metadata: {type: object, maxProperties: 64, additionalProperties: {type: string}}
    Tags: {type: array, maxItems: 32, items: {type: string, minLength: 1, maxLength: 256}}
    Query:
      description: An event must have one of the types and all tags of some item. An empty list matches everything.
      type: array
      maxItems: 64
      items:
        type: object
        additionalProperties: false
        properties:
          types: {type: array, maxItems: 32, items: {$ref: "#/components/schemas/Name"}}
          tags: {$ref: "#/components/schemas/Tags"}
    Condition:
      description: The append fails with `condition_failed` if an event that `after` does not cover matches the query.
      type: object
      additionalProperties: false
      required: [query]
      properties:
        query: {$ref: "#/components/schemas/Query"}
        category: {type: string, description: "Look only in this category."}
        stream: {type: string, description: "Look only in this stream. Not together with category."}
        after: {$ref: "#/components/schemas/Hex", description: "Cursor of a read with this query or a wider one, or several such cursors in a row."}
        strict: {type: boolean, default: false, description: "Refuse the append unless a home checks it for all regions."}
    EventToAppend:
      type: object
      additionalProperties: false
      required: [type]
      properties:
        type: {$ref: "#/components/schemas/Name"}
        data: {description: "Any JSON, stored byte for byte. Not together with data_hex."}
        data_hex: {$ref: "#/components/schemas/Hex"}
        metadata: {$ref: "#/components/schemas/Metadata"}
        tags: {$ref: "#/components/schemas/Tags"}
        id: {type: string, format: uuid}
        timer: {$ref: "#/components/schemas/Schedule"}
    TimerId: {type: string, pattern: "^[A-Za-z0-9_.-]{1,100}$"}
    Schedule:
      description: Schedules the event, instead of appending it now. Give either `at` or `after_ms`. The stream needs a home.
      type: object
      additionalProperties: false
      required: [id]
      properties:
        id: {$ref: "#/components/schemas/TimerId"}
        at: {type: string, format: date-time}
        after_ms: {type: integer, format: int64, minimum: 0, maximum: 253402300799999}
    Timers:
      type: object
      required: [timers, next]
      properties:
        timers:
          type: array
          items:
            type: object
            required: [stream, id, type, due]
            properties: {stream: {type: string}, id: {type: string}, type: {type: string}, due: {type: string}}
        next: {type: string, description: "Empty on the last page."}
    ExpectedRevision: {oneOf: [{type: integer, format: int64, minimum: 0}, {type: string, enum: [no_stream, exists, any]}]}
    Append:
      description: It needs at least one event, or one timer to cancel.
      type: object
      additionalProperties: false
      properties:
        events: {type: array, maxItems: 10000, items: {$ref: "#/components/schemas/EventToAppend"}}
        cancel_timers: {type: array, maxItems: 10000, items: {$ref: "#/components/schemas/TimerId"}}
        expected_revision: {$ref: "#/components/schemas/ExpectedRevision"}
        condition: {$ref: "#/components/schemas/Condition"}
        regions: {type: integer, format: int64, minimum: 1, maximum: 4294967295, description: "Regions that must hold the events before the answer."}
        first_sent_ms_ago: {type: integer, format: int64, minimum: 0, description: "For a retry, the time since the first attempt."}
        ack: {$ref: "#/components/schemas/Done"}
      examples: [{events: [{type: ItemAdded, data: {sku: tea}}]}]
    Done:
      type: object
      additionalProperties: false
      required: [group, receipts]
      properties:
        group: {type: string}
        receipts: {$ref: "#/components/schemas/Receipts"}
    Appended:
      type: object
      required: [dot, revision, position, regions, repeated, session_token]
      properties:
        dot: {type: string, description: "Identity of the first event."}
        revision: {type: [integer, "null"], format: int64, minimum: 0, description: "Revision of the last event; null if the append only has timers."}
        position: {type: integer, format: int64, minimum: 0, description: "Position of the first event."}
        regions: {type: integer, format: int64, minimum: 0}
        repeated: {type: boolean}
        inserted: {type: array, items: {type: string}, description: "Ids of the list elements that the operations have inserted."}
        session_token: {$ref: "#/components/schemas/Hex"}
    Event:
      description: If the payload is not in this region, the type is `$withheld`, and data has the original `type` and the `regions` that hold it.
      type: object
      required: [stream, type, metadata, tags, id, dot, region, revision, time, unix_ms]
      properties:
        stream: {type: string}
        type: {type: string}
        data: {description: "The payload, if it is JSON. Otherwise there is data_hex."}
        data_hex: {$ref: "#/components/schemas/Hex"}
        metadata: {type: object, additionalProperties: {type: string}}
        tags: {type: array, items: {type: string}}
        id: {type: string, format: uuid}
        dot: {type: string}
        region: {type: string}
        revision: {type: integer, format: int64, minimum: 0}
        position: {type: integer, format: int64, minimum: 0}
        global_position: {type: integer, format: int64, minimum: 0}
        time: {type: string, description: "Its metadata $time, or else the time of its append, in UTC."}
        unix_ms: {type: integer, format: int64, minimum: 0, description: "Time of its append."}
        conflict: {type: object, properties: {standing: {type: string, enum: [kept, won, lost, open]}}}
    Page:
      type: object
      required: [events, more, session_token]
      properties:
        events: {type: array, items: {$ref: "#/components/schemas/Event"}}
        more: {type: boolean, description: "False if the read has reached the end."}
        gap: {type: string, description: "A stream in which retention has deleted events before they were delivered."}
        cursor: {$ref: "#/components/schemas/Hex"}
        session_token: {$ref: "#/components/schemas/Hex"}
    Streams:
      type: object
      required: [streams, next]
      properties:
        streams: {type: array, items: {type: object, required: [name, events], properties: {name: {type: string}, events: {type: integer, format: int64, minimum: 0}}}}
        next: {type: string, description: "Empty on the last page."}
    Definition:
      type: object
      required: [category, fields]
      properties:
        category: {$ref: "#/components/schemas/Name"}
        version: {type: integer, format: int64, minimum: 1, maximum: 4294967295, description: "Must be given. The first version is 1."}
        fields: {type: object}
        "on": {type: object}
        losers: {type: string, enum: [count, ignore], description: "Treatment of events that lose a conflict."}
      examples: [{category: cart, version: 1, fields: {items: pn-counter}}]
    Changed:
      type: object
      required: [repeated, session_token]
      properties:
        repeated: {type: boolean, description: "True if it was so before."}
        session_token: {$ref: "#/components/schemas/Hex"}
    Operation:
      description: Change of one field. The type of the field decides which actions and operands it takes.
      type: object
      required: [field, do]
      properties:
        field: {type: string}
        do: {type: string, description: "Action, such as increment, set, add, remove or insert."}
        key: {type: string, description: "Key of a map."}
        by: {description: "Amount for a counter, as a JSON number."}
        value: {description: "Any JSON."}
        to: {description: "Region that gets rights, or the index to which an element of a list moves."}
        from: {type: string, description: "Region whose rights are inherited."}
        at: {type: integer, format: int64, description: "Index in a list."}
        element: {type: string, description: "Id of an element of a list."}
        after: {type: string, description: "Id of the element before the new place."}
        before: {type: string, description: "Id of the element behind the new place."}
        member: {type: string, description: "Member of an element that is updated."}
    Operations:
      type: object
      additionalProperties: false
      required: [operations]
      properties:
        operations: {type: array, minItems: 1, maxItems: 1000, items: {$ref: "#/components/schemas/Operation"}}
        observed: {$ref: "#/components/schemas/Hex", description: "Session token of the aggregate that the caller has read."}
        expected_revision: {$ref: "#/components/schemas/ExpectedRevision"}
        regions: {type: integer, format: int64, minimum: 1, maximum: 4294967295, description: "Regions that must hold the events before the answer."}
        first_sent_ms_ago: {type: integer, format: int64, minimum: 0, description: "For a retry, the time since the first attempt."}
        ack: {$ref: "#/components/schemas/Done"}
      examples: [{operations: [{field: items, do: increment, by: 3}]}]
    Aggregate:
      type: object
      required: [stream, value, version, events, bad_events, session_token]
      properties:
        stream: {type: string}
        value: {type: object}
        version: {type: integer, format: int64, minimum: 0}
        events: {type: integer, format: int64, minimum: 0}
        bad_events: {type: integer, format: int64, minimum: 0}
        exists: {type: boolean, description: "False if the stream has no events, or only deleted ones."}
        session_token: {$ref: "#/components/schemas/Hex"}
    Aggregates:
      type: object
      required: [aggregates, next, session_token]
      properties:
        aggregates: {type: array, items: {$ref: "#/components/schemas/Aggregate"}}
        next: {type: string, description: "Empty on the last page."}
        session_token: {$ref: "#/components/schemas/Hex"}
    ChangedAggregates:
      type: object
      required: [aggregates, cursor, reset, caught_up, includes_session]
      properties:
        aggregates: {type: array, items: {$ref: "#/components/schemas/Aggregate"}, description: "Remove those that do not exist from your copy, and store the others."}
        cursor: {$ref: "#/components/schemas/Hex"}
        reset: {type: boolean, description: "True if the copy must be emptied first."}
        caught_up: {type: boolean, description: "False if more changes wait."}
        includes_session: {type: boolean, description: "True if the copy at the request's cursor has all events of the session token."}
    GroupSettings:
      type: object
      additionalProperties: false
      properties:
        category: {type: string}
        types: {$ref: "#/components/schemas/Names"}
        stream_prefixes: {$ref: "#/components/schemas/Names"}
        from: {type: string, enum: [start, end], default: start}
        home: {type: string}
        regional: {type: boolean, default: false}
        count_losers: {type: boolean, default: false}
        timeout_ms: {type: integer, format: int64, minimum: 1, maximum: 4294967295}
        attempts: {type: integer, format: int64, minimum: 1, maximum: 4294967295, description: "Failures after which an event is parked. By default there is no limit."}
      examples: [{category: order}]
    Group:
      type: object
      required: [home, parked, lag_events, lag_ms, lag_is_partial]
      properties:
        home: {type: string}
        parked: {type: integer, format: int64, minimum: 0}
        lag_events: {type: integer, format: int64, minimum: 0}
        lag_ms: {type: integer, format: int64, minimum: 0}
        lag_is_partial: {type: boolean}
        paused: {type: boolean}
        gap: {type: string, description: "A stream in which retention has deleted events before they were delivered."}
    Fetch:
      type: object
      additionalProperties: false
      required: [member]
      properties:
        member: {type: string, minLength: 1, description: "Name that no other worker uses."}
        limit: {type: integer, minimum: 0, maximum: 500, default: 10}
        held: {$ref: "#/components/schemas/Receipts", description: "Events that the member keeps. Its others are handed out again."}
        wait: {type: boolean, default: true, description: "Wait up to a second for an event."}
        upcast: {type: boolean, default: false}
      examples: [{member: worker-1}]
    Delivery:
      type: object
      required: [event, receipt, attempt]
      properties:
        event: {$ref: "#/components/schemas/Event"}
        receipt: {$ref: "#/components/schemas/Hex"}
        attempt: {type: integer, format: int64, minimum: 1, maximum: 4294967295}
    Fetched:
      type: object
      required: [deliveries, timeout_ms, session_token]
      properties:
        deliveries: {type: array, items: {$ref: "#/components/schemas/Delivery"}}
        timeout_ms: {type: integer, format: int64, minimum: 0}
        gap: {type: string, description: "A stream in which retention has deleted events before they were delivered."}
        session_token: {$ref: "#/components/schemas/Hex"}
    Ack:
      type: object
      additionalProperties: false
      required: [receipts]
      properties:
        receipts: {$ref: "#/components/schemas/Receipts"}
        outcome: {type: string, enum: [done, retry, park], default: done}
        reason: {type: string}
        delay_ms: {type: integer, minimum: 0, maximum: 604800000, description: "For a retry: time before which the events do not come again. 0: the group's own pause"}
      examples: [{receipts: []}]
    Acknowledged:
      type: object
      required: [refused, session_token]
      properties:
        refused: {type: array, items: {type: object, properties: {dot: {type: [string, "null"]}, why: {type: string}}}}
        session_token: {$ref: "#/components/schemas/Hex"}
    Residency:
      type: object
      additionalProperties: false
      required: [regions]
      properties:
        regions: {type: array, minItems: 1, maxItems: 128, items: {type: string}}
        keep_existing: {type: boolean, default: false, description: "Accept that earlier payloads stay in other regions."}
      examples: [{regions: [eu]}]
    ResidencyChanged:
      type: object
      required: [session_token]
      properties:
        session_token: {$ref: "#/components/schemas/Hex"}
    ResidencyRules:
      type: object
      required: [rules]
      properties:
        rules:
          type: array
          items:
            type: object
            required: [category, regions, waits_for]
            properties:
              category: {type: string}
              regions: {type: array, items: {type: string}}
              waits_for: {type: array, items: {type: string}, description: "Regions that have not confirmed the rule."}
    Lost:
      description: Range of the events of one origin. The two dots differ only in the number after the colon.
      type: object
      required: [first, last]
      properties:
        first: {type: string}
        last: {type: string}
    Error:
      type: object
      required: [error, message]
      properties:
        error: {type: string, description: "Name for programs, such as wrong_revision."}
        message: {type: string}
        field: {type: string}
        limit: {type: integer, format: int64, minimum: 0}
        revision: {type: [integer, "null"], format: int64, description: "Present revision; null if there is no such stream."}
        dot: {type: string, description: "Event that has failed a condition, with its stream and type."}
        stream: {type: string}
        type: {type: string}
        retry_after_ms: {type: integer, format: int64, minimum: 0}
        home: {type: string}
        held: {type: integer, format: int64, minimum: 0}
        why: {type: string}
        state: {type: string, description: "State of a timer: unknown, waiting, fired, cancelled or dropped."}
        regions: {type: array, items: {type: string}, description: "Holders of a withheld payload, or the regions that have not confirmed a change."}
        appended: {$ref: "#/components/schemas/Appended"}
        lost: {$ref: "#/components/schemas/Lost"}
