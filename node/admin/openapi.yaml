# The source of openapi.json: `make schema` adds x-role, and the responseTypes of openapi_generator_test.go.
# Statuses must be in quotes.
openapi: 3.0.3
info:
  title: Gateway admin API
  description: |
    Send requests to the admin port of any node; changes apply to the whole cluster.

    The extension `x-role` of an operation is the lowest role that may call it: `viewer`, `operator` or `admin`.
    A node without any admin token needs no login, and refuses all changes with 403.

    A change responds with 200 or 201 only if it is durable. After a 202 it is in effect but may be lost: repeat it,
    unless `alone` says that this is a single node without Redis.
    `unconfirmed` lists the nodes that have not confirmed it yet, including those that were lost recently.

    Every error has the schema `Errors`, including the 404 and 405 for an unknown path or method.

    The responses of `/cluster`, `/events`, `/refusals`, `/route` and `/routes/{index}` are diagnostic. Their fields may
    change in any version, unless `docs/reference/compatibility.md` lists them as stable.
servers:
  - url: .. # relative to this document, so that it works below the path prefix of a proxy
security:
  - token: []

paths:
  /cluster:
    get:
      operationId: getCluster
      tags: [Cluster]
      summary: Show problems, nodes, breakers, routes, limits and recent changes
      description: Rates cover the last second. Waits up to a second for the statistics of other nodes.
      responses:
        "200":
          description: The state of the cluster
          content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}
        <<: &access
          "401": {$ref: "#/components/responses/Unauthorized"}
          "403": {$ref: "#/components/responses/Forbidden"}
          "421": {$ref: "#/components/responses/WrongHost"}

  /events:
    get:
      operationId: watchCluster
      tags: [Cluster]
      summary: Stream the state of the cluster
      responses:
        "200":
          description: A server-sent event every second, whose data is the response of `GET /cluster`
          content: {text/event-stream: {}}
        "503":
          description: This user has too many open streams on this node
          content: &errors {application/problem+json: {schema: {$ref: "#/components/schemas/Errors"}}}
        <<: *access

  /refusals:
    get:
      operationId: listRefusals
      tags: [Cluster]
      summary: List the latest refused requests of all nodes, with their causes
      description: A sample of up to 100 entries, at most five for each route and code. Waits as `GET /cluster` does.
      responses:
        "200":
          description: The refusals, newest first
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Refusal"}}}}
        <<: *access

  /cluster/breakers:
    post:
      operationId: overrideBreaker
      tags: [Cluster]
      summary: Temporarily force a circuit breaker open or closed
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Override"}
            example: {backend: "10.0.0.5:8080", state: open, for_s: 60}
      responses:
        "200":
          description: The override
          content: &override
            application/json:
              schema: {allOf: [{$ref: "#/components/schemas/Override"}, {$ref: "#/components/schemas/Receipt"}]}
        "202": {description: &notDurable "In effect, but not durable", content: *override}
        "400": {$ref: "#/components/responses/Invalid"}
        "404":
          description: No route has this backend
          content: *errors
        "409": {description: The override cannot be stored, content: *errors}
        <<: *access

  /config:
    get:
      operationId: getConfig
      tags: [Configuration]
      summary: Show the running configuration without its secrets
      responses:
        "200":
          description: The keys of the configuration file, with their defaults
          content: {application/json: {schema: {type: object, additionalProperties: true}}}
        <<: *access

  /routes/{index}:
    get:
      operationId: getRoute
      tags: [Configuration]
      summary: Show the effective settings of a route, and its last five minutes on this node
      description: A viewer gets no `settings`.
      parameters:
        - name: index
          in: path
          required: true
          description: The position of the route in `GET /cluster`, from 0
          schema: {type: integer}
      responses:
        "200":
          description: The route
          content: {application/json: {schema: {$ref: "#/components/schemas/RouteDetail"}}}
        "404": {description: There is no such route, content: *errors}
        <<: *access

  /limits:
    get:
      operationId: getCallerUsage
      tags: [Limits]
      summary: Show what a caller has used of all limits
      parameters:
        - name: key
          in: query
          required: true
          description: A user, the name of an API key, an address, or another value that is limited
          schema: {type: string}
      responses:
        "200":
          description: Each bucket that the caller can have, whether or not it was used
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Usage"}}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "503": {description: "Redis is unavailable, or the cluster has none", content: *errors}
        <<: *access

  /limits/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: The `name` or `id` of a limit in `GET /cluster`
        schema: {type: string}
      - name: key
        in: query
        description: The user, address or value that is limited. A global limit takes none.
        schema: {type: string}
    get:
      operationId: getUsage
      tags: [Limits]
      summary: Show what a caller has used of a limit
      responses: &usageResponses
        "200":
          description: The bucket of the caller
          content: {application/json: {schema: {$ref: "#/components/schemas/Usage"}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: There is no such limit, content: *errors}
        "503": {description: "Redis is unavailable, or the cluster has none", content: *errors}
        <<: *access
    post:
      operationId: refundTokens
      tags: [Limits]
      summary: Refund tokens to a caller
      description: For a quota, this lowers the bill. `POST /overrides` gives a caller more without that.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [return]
              properties:
                return: {type: integer, format: int64, minimum: 1, maximum: 100000000000}
            example: {return: 500}
      responses: *usageResponses

  /limits/{name}/usage:
    get:
      operationId: listUsage
      tags: [Limits]
      summary: List what each caller has used of a quota, largest first
      description: A node reads one list at a time from Redis. The list is complete, or the response is an error.
      parameters:
        - name: name
          in: path
          required: true
          description: The `name` or `id` of a quota in `GET /cluster`
          schema: {type: string}
        - name: period
          in: query
          description: >-
            `current`, `previous`, or the name of one of them, such as 2026-11, 2026-W47, 2026-11-30 or `lifetime`.
            With `history_days`, also the name of an older period whose days are kept.
          schema: {type: string, default: current}
        - name: top
          in: query
          description: How many callers to list, or `all`. The default is 20, and `all` for CSV.
          schema: {type: string}
        - name: anonymous
          in: query
          description: Whether to list callers who were counted by address, because they lack a value in `key_by`
          schema: {type: boolean, default: true}
        - name: format
          in: query
          schema: {type: string, enum: [json, csv], default: json}
      responses:
        "200":
          description: >-
            The callers. A lifetime has no `start` and `end`. CSV has only the callers' columns `key`, `used`, `limit`,
            `plan` and `quota`.
          headers: &csvHeaders
            X-Usage-Provisional: {description: "With CSV, the field `provisional`", schema: {type: boolean}}
            X-Usage-Counting-Since: {description: "With CSV, the field `counting_since`", schema: {type: string}}
            X-Usage-Warning: {description: "With CSV, the field `warning` if there is one", schema: {type: string}}
          content:
            application/json: {schema: {$ref: "#/components/schemas/UsageList"}}
            text/csv: {schema: {type: string}}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: There is no such limit, content: *errors}
        "503": {description: "Redis or one of its shards is unavailable, or the list is too long", content: *errors}
        <<: *access

  /limits/{name}/history:
    get:
      operationId: listHistory
      tags: [Limits]
      summary: List what callers have used of a quota, by day, route and split
      description: >-
        The rows of a whole period add up to the usage of each user or claim. Anonymous callers have none. Usage from
        before `history_days` was set is a row without a day, and an operator's refund is a negative row without a
        route. The list is complete, or the response is an error.
      parameters:
        - name: name
          in: path
          required: true
          description: The `name` or `id` of a quota with `history_days`
          schema: {type: string}
        - name: key
          in: query
          description: The user or claim of one caller. Without it, all callers are listed, one such list at a time.
          schema: {type: string}
        - name: from
          in: query
          description: The first day, in the quota's time zone. The default is the start of the period that has `to`.
          schema: {type: string, format: date}
        - name: to
          in: query
          description: The last day. The default is today.
          schema: {type: string, format: date}
        - name: period
          in: query
          description: Instead of `from` and `to`, all days of a period, which is named as for the usage
          schema: {type: string}
        - name: by
          in: query
          description: >-
            Some of `day`, `route` and `split`, separated by commas. Rows are summed over the others, which are then
            empty. `key` alone gives each caller's total.
          schema: {type: string, default: "day,route,split"}
        - name: format
          in: query
          schema: {type: string, enum: [json, csv], default: json}
      responses:
        "200":
          description: >-
            The rows, ordered by their fields. `from` and `to` leave out the days that have expired or not begun. CSV
            has only the columns `key`, `day`, `route`, `split` and `used`.
          headers: *csvHeaders
          content:
            application/json: {schema: {$ref: "#/components/schemas/History"}}
            text/csv: {schema: {type: string}}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: There is no such limit, content: *errors}
        "503": {description: "Redis or one of its shards is unavailable, or there are too many rows", content: *errors}
        <<: *access

  /overrides:
    get:
      operationId: listOverrides
      tags: [Limits]
      summary: List the numbers that are set for single callers
      responses:
        "200":
          description: All overrides that have not expired
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/LimitOverride"}}}}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    post:
      operationId: setOverride
      tags: [Limits]
      summary: Override one caller's limit
      description: A quota keeps its usage, and counts even if it is unlimited. A rate whose number changes is refilled.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              description: Has either `number` or `unlimited`
              required: [limit, key]
              properties:
                <<: &bucket
                  limit: {type: string, description: "The `name` or `id` of a limit in `GET /cluster`"}
                  key: {type: string, description: "The user, address or value that is limited"}
                number: &number {type: integer, format: int64, description: "Replaces the rate, quota or concurrency"}
                unlimited: {type: boolean}
                for_s:
                  type: integer
                  minimum: 1
                  maximum: 31622400
                  description: >-
                    Required, except for a quota, where the default is the rest of its period. With `per: lifetime`,
                    the default is no end.
            example: {limit: calls, key: acme, number: 50000}
      responses:
        <<: &limitOverrideResponses
          "200":
            description: The override
            content: &limitOverride
              application/json:
                schema: {allOf: [{$ref: "#/components/schemas/LimitOverride"}, {$ref: "#/components/schemas/Receipt"}]}
          "202": {description: *notDurable, content: *limitOverride}
          "400": {$ref: "#/components/responses/Invalid"}
          "503": {$ref: "#/components/responses/Unavailable"}
          <<: *access
        "404": {description: There is no such limit, content: *errors}
        "409": {description: "There are too many blocks and overrides, or one with an end would replace a top-up", content: *errors}
    delete:
      operationId: deleteOverride
      tags: [Limits]
      summary: End an override
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object, required: [limit, key], properties: *bucket}
            example: {limit: calls, key: acme}
      responses:
        <<: *limitOverrideResponses
        "404": {description: There is no such override, content: *errors}

  /blocks:
    get:
      operationId: listBlocks
      tags: [Blocks]
      summary: List the blocked users, claims and addresses
      responses:
        "200":
          description: All blocks that have not expired, in the order users, claims, addresses
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Block"}}}}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    post:
      operationId: addBlock
      tags: [Blocks]
      summary: Block a user, a claim or an address on all routes for a while
      description: Replaces an earlier block of the same user, claim or network, even a longer one.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              description: &oneCaller Has `address`, or `user`, or `claim` and `value`
              required: [for_s]
              properties:
                <<: &blocked
                  address: {type: string, description: An address or a CIDR}
                  user: {type: string, description: "The API key shop is the user `key:shop`"}
                  claim: {type: string, description: "The name of a claim, such as `org` or `realm_access.roles`"}
                  value: {type: string, description: "What the claim is, or contains if it is a list. A number as text"}
                for_s: {type: integer, minimum: 1, maximum: 31622400}
            example: {address: 203.0.113.0/24, for_s: 3600}
      responses:
        <<: &blockResponses
          "200":
            description: The block
            content: &block
              application/json:
                schema: {allOf: [{$ref: "#/components/schemas/Block"}, {$ref: "#/components/schemas/Receipt"}]}
          "202": {description: *notDurable, content: *block}
          "400": {$ref: "#/components/responses/Invalid"}
          "503": {$ref: "#/components/responses/Unavailable"}
          <<: *access
        "409": {description: There are too many blocks and overrides, content: *errors}
    delete:
      operationId: deleteBlock
      tags: [Blocks]
      summary: End a block
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object, description: *oneCaller, properties: *blocked}
            example: {address: 203.0.113.0/24}
      responses:
        <<: *blockResponses
        "404": {description: There is no such block, content: *errors}

  /route:
    post:
      operationId: explainRequest
      tags: [Configuration]
      summary: Explain what this node would do with a request
      description: >-
        Nothing is forwarded, charged or recorded. Secrets and credentials are masked. The request to this endpoint can
        have 32,768 bytes.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [url]
              properties:
                method: {type: string, default: GET}
                url: {type: string, description: "An http or https URL, or a path"}
                headers: {type: object, additionalProperties: {type: string}}
                body:
                  type: string
                  description: Its Content-Type is application/json, unless headers has another one
                ip: {type: string, default: 192.0.2.1, description: The source address of the connection}
                claims: {type: object, additionalProperties: {type: string}, description: The claims of a valid JWT}
            example: {method: GET, url: "https://shop.example.com/items/1", claims: {sub: ann}}
      responses:
        "200":
          description: The output of `gateway route --json`, even for a request that would be refused
          content:
            application/json:
              schema:
                allOf:
                  - $ref: "#/components/schemas/Explanation"
                  - type: object
                    required: [text]
                    properties:
                      text: {type: string, description: The plain output of the command}
        "400": {$ref: "#/components/responses/Invalid"}
        <<: *access

  /cache/purge:
    post:
      operationId: purgeCache
      tags: [Cache]
      summary: Remove stored responses on all nodes
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              minProperties: 1
              properties:
                path: {type: string, description: "A path, or a prefix that ends with `*`"}
                route: {type: string, description: "A `route` in `GET /cluster`"}
                tag: {type: string, description: A value of the response header Surrogate-Key or Cache-Tag}
                tags: {type: array, items: {type: string}, description: Responses with any of these tags}
                all: {type: boolean}
            example: {path: /items/*}
      responses:
        "200":
          description: The responses are removed
          content: &purged
            application/json:
              schema:
                allOf:
                  - type: object
                    required: [removed_here]
                    properties:
                      removed_here: {type: integer, description: The number of URLs purged on this node}
                  - $ref: "#/components/schemas/Receipt"
        "202": {description: *notDurable, content: *purged}
        "400": {$ref: "#/components/responses/Invalid"}
        <<: *access

  /certificates/renew:
    post:
      operationId: renewCertificate
      tags: [Cluster]
      summary: Order a certificate now, with a new key
      description: >-
        Responds before the order has a result. In `certificates` of `GET /cluster`, the domain then gets another
        `serial`, or a `failure`.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [domain]
              properties:
                domain: {type: string, description: "One of `server.tls.acme.domains`"}
            example: {domain: api.example.com}
      responses:
        "200":
          description: The order is stored. The response describes the certificate that it replaces.
          content: {application/json: {schema: {$ref: "#/components/schemas/Certificate"}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: The domain is not configured, content: *errors}
        "409": {description: An order for the domain is in progress, content: *errors}
        "503": {description: The node is starting or cannot use Redis, content: *errors}
        <<: *access

  /auth/revocations:
    get:
      operationId: listRevocations
      tags: [Revocations]
      summary: List the revoked tokens and users
      responses:
        "200":
          description: All revocations
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Revocation"}}}}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    post:
      operationId: revoke
      tags: [Revocations]
      summary: Revoke one JWT, or all JWTs issued to a user so far
      requestBody: &revocationRequest
        required: true
        content:
          application/json:
            schema:
              type: object
              description: Has either `jti` or `user`
              properties:
                jti: {type: string, description: The ID of a token}
                user: {type: string}
                exp:
                  type: number
                  description: The `exp` claim of the token. Without it, the revocation has no end
            example: {user: alice}
      responses:
        "200":
          description: The revocation
          content: &revocation
            application/json:
              schema: {allOf: [{$ref: "#/components/schemas/Revocation"}, {$ref: "#/components/schemas/Receipt"}]}
        "202": {description: *notDurable, content: *revocation}
        "400": {$ref: "#/components/responses/Invalid"}
        "409": {description: There are too many revocations, content: *errors}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    delete:
      operationId: deleteRevocation
      tags: [Revocations]
      summary: Accept revoked tokens again
      requestBody: *revocationRequest
      responses:
        "200": {description: The deleted revocation, content: *revocation}
        "202": {description: *notDurable, content: *revocation}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: The token or user is not revoked, content: *errors}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access

  /keys:
    get:
      operationId: listKeys
      tags: [API keys]
      summary: List the API keys, without their secrets
      parameters:
        - name: search
          in: query
          description: Lists only keys that have each of these words in their name, scope or claim values, ignoring case
          schema: {type: string}
        - {name: after, in: query, description: "`next` of the previous page", schema: {type: string}}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
      responses:
        "200":
          description: One page. The last one has no `next`.
          content: {application/json: {schema: {$ref: "#/components/schemas/KeyPage"}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    post:
      operationId: addKey
      tags: [API keys]
      summary: Create an API key
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name]
              properties:
                name: {type: string, description: "1 to 64 letters, digits and `-._`"}
                scope: {type: string, description: "Scopes, separated by spaces"}
                claims: {type: object, additionalProperties: {type: string}, description: "`plan` selects a plan"}
                expires_at: {type: string, format: date-time}
            example: {name: shop, scope: "orders:read", claims: {plan: pro}}
      responses:
        "201":
          description: &shownOnce The secret is in `key`. It is shown only once.
          content: &newKey
            application/json:
              schema: {allOf: [{$ref: "#/components/schemas/NewKey"}, {$ref: "#/components/schemas/Receipt"}]}
        "202": {description: *notDurable, content: *newKey}
        "400": {$ref: "#/components/responses/Invalid"}
        "409": {description: "The name is taken, or there are too many keys", content: *errors}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access

  /keys/{name}:
    parameters:
      - $ref: "#/components/parameters/KeyName"
    patch:
      operationId: updateKey
      tags: [API keys]
      summary: Change the scope, claims or expiry of a key
      requestBody:
        description: "A JSON merge patch (RFC 7396): `null` removes a claim, all claims or the expiry"
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                scope: {type: string, nullable: true}
                claims: {type: object, nullable: true, additionalProperties: {type: string, nullable: true}}
                expires_at: {type: string, format: date-time, nullable: true}
            example: {claims: {plan: pro, team: null}}
      responses: &keyResponses
        "200":
          description: The key, without its secret
          content: &key
            application/json:
              schema: {allOf: [{$ref: "#/components/schemas/Key"}, {$ref: "#/components/schemas/Receipt"}]}
        "202": {description: *notDurable, content: *key}
        "400": {$ref: "#/components/responses/Invalid"}
        "404": {description: There is no such key, content: *errors}
        "409": {description: "The key is in the configuration, or there are too many keys", content: *errors}
        "503": {$ref: "#/components/responses/Unavailable"}
        <<: *access
    delete:
      operationId: deleteKey
      tags: [API keys]
      summary: Delete a key
      responses: *keyResponses

  /keys/{name}/rotate:
    parameters:
      - $ref: "#/components/parameters/KeyName"
    post:
      operationId: rotateKey
      tags: [API keys]
      summary: Replace the secret of a key
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [overlap_s]
              properties:
                overlap_s: {type: integer, minimum: 0, maximum: 31622400, description: How long the old secret is valid}
            example: {overlap_s: 3600}
      responses:
        <<: *keyResponses
        "200": {description: *shownOnce, content: *newKey}
        "202": {description: *notDurable, content: *newKey}
        "409": {description: "The key has expired or is in the configuration, or there are too many", content: *errors}

  /whoami:
    get:
      operationId: whoAmI
      tags: [About]
      summary: Show the name and role of the caller
      responses:
        "200":
          description: The caller
          content:
            application/json:
              schema:
                type: object
                required: [name, role, method]
                properties:
                  name: {type: string}
                  role: {type: string, enum: [viewer, operator, admin]}
                  method: {type: string, description: How the caller has authenticated}
        <<: *access

  /api/openapi.json:
    get:
      operationId: getOpenAPI
      tags: [About]
      summary: Describe the admin API
      responses:
        "200":
          description: This document
          content: {application/json: {schema: {type: object, additionalProperties: true}}}
        <<: *access

components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: "`admin.token`, or a token of `admin.tokens`"}

  parameters:
    KeyName: {name: name, in: path, required: true, description: The name of the key, schema: {type: string}}

  responses:
    Invalid: {description: The request is invalid, content: *errors}
    Unauthorized: {description: The token is missing or wrong, content: *errors}
    Forbidden: {description: "The role is too low, or the port is read-only", content: *errors}
    WrongHost: {description: "Host is not an IP address, localhost, `admin.host` or in `admin.allowed_hosts`", content: *errors}
    Unavailable:
      description: The node is starting, may lack keys or revocations, or cannot store a new secret
      content: *errors

  schemas:
    Errors:
      type: object
      required: [status, errors]
      properties:
        status: {type: integer}
        errors:
          type: array
          items:
            type: object
            required: [field, error]
            properties:
              field: {type: string, description: Empty if the error is about the whole request}
              error: {type: string}
    Override:
      type: object
      required: [backend, state]
      properties:
        backend: {type: string, description: "A `backend` of the breakers in `GET /cluster`"}
        state: {type: string, enum: [open, closed, auto], description: "`auto` ends an override"}
        for_s: {type: integer, description: How long the override lasts. Required unless the state is `auto`.}
    Block:
      type: object
      description: *oneCaller
      required: [until, by]
      properties:
        <<: *blocked
        until: {type: string, format: date-time}
        by: &by {type: string, description: The administrator who has set it}
    LimitOverride:
      type: object
      required: [limit, key, by]
      properties:
        <<: *bucket
        number: *number
        unlimited: {type: boolean}
        until: &overrideEnd {type: string, format: date-time, description: Omitted if the override has no end}
        by: *by
        unused: {type: boolean, description: "The limit is gone, or has another kind or period or, unless it is a lifetime, `key_by` or `cost_from`"}
    Allowance:
      type: object
      description: >-
        The rate, quota or concurrency for the caller's next request. If that depends on a plan or claim, only a quota
        knows them, from the caller's last request in the current period. Omitted if it is unknown.
      required: [source]
      properties:
        number: {type: integer, format: int64, description: Omitted if it is unlimited}
        unlimited: {type: boolean}
        source: {type: string, enum: [limit, plan, claim, override], description: Where the number comes from}
        until: {type: string, format: date-time, description: "When the override ends, if it does"}

    Usage:
      type: object
      required: [limit, key, used, reset_s]
      properties:
        limit: {type: string}
        about: {type: string, description: "What the limit allows, in words"}
        key: {type: string}
        capacity:
          type: integer
          format: int64
          description: >-
            The burst, quota or concurrency that results from `allowance`. Omitted if it is unlimited or unknown.
        unlimited: {type: boolean, description: The limit rejects none of this caller's requests}
        allowance: {$ref: "#/components/schemas/Allowance"}
        plan: {type: string, description: "For a quota, the plan of the caller's last request"}
        used: {type: integer, format: int64}
        remaining: {type: integer, format: int64, description: Omitted together with `capacity`}
        reset_s: {type: integer, description: "Seconds until the bucket is full again; 0 with `never_resets`"}
        never_resets: {type: boolean, description: "The limit is a quota with `per: lifetime`"}
        shadow: {type: boolean, description: The limit rejects nothing}
        strict: {type: boolean, description: "Redis counts each request of this caller. Omitted without `allowance`"}
        warning: {type: string, description: Why the bucket or its numbers may not be what was meant}
        block: {$ref: "#/components/schemas/Block"}
        override:
          type: object
          required: [by]
          properties: {number: *number, unlimited: {type: boolean}, until: *overrideEnd, by: *by}
