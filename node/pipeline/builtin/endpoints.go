package builtin

import (
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// sendShared responds with a body that many readers share, without copying it. encoding can be empty.
func sendShared(c fiber.Ctx, contentType, encoding string, body []byte) error {
	c.Set(fiber.HeaderContentType, contentType)
	if encoding != "" {
		c.Set(fiber.HeaderContentEncoding, encoding)
		c.Vary(fiber.HeaderAcceptEncoding)
	}

	return c.Send(body)
}

// serveAsset returns the handler for a file of Swagger UI.
func serveAsset(asset openapi.Asset) fiber.Handler {
	return func(c fiber.Ctx) error {
		var hosts []string
		if doc := callOf(c).Document(); doc != nil {
			hosts = doc.Hosts
		}
		c.Set(fiber.HeaderContentSecurityPolicy, openapi.Policy(hosts))

		return sendShared(c, asset.ContentType, asset.Encoding, asset.Body)
	}
}

// health responds with 200 as long as the process is running.
func health(c fiber.Ctx) error { return c.JSON(fiber.Map{"status": "ok"}, fiber.MIMEApplicationJSON) }

// maxLoadingTime is how long a new node waits for the API keys and revocations before it reports ready without them. A
// node with the wrong cluster.secret_key never stops waiting. It thus never becomes ready, which stops a rolling update
// before it replaces the working nodes.
const maxLoadingTime = 30 * time.Second

// ready responds with 503 while the node is starting or draining. Starting includes waiting for the public keys of its
// JWT issuers, and for the API keys, revocations, blocks and overrides.
//
// During a Redis outage, the status is "degraded", but still 200. Otherwise, the load balancer would remove all nodes
// at once.
func (e *Endpoints) ready(c fiber.Ctx) error {
	notReady := func(status string) error {
		return c.Status(fiber.StatusServiceUnavailable).JSON(fiber.Map{"status": status}, fiber.MIMEApplicationJSON)
	}

	if e.options.IsDraining() {
		return notReady("draining")
	}

	select {
	case <-e.options.Started:
	default:
		return notReady("starting")
	}

	isLoaded := e.options.Revocations.IsLoaded() && e.options.APIKeys.IsLoaded() && e.options.Exceptions.IsLoaded()
	mustLoad := e.options.Now().Sub(e.started) < maxLoadingTime || e.options.Store.HasWrongKey()
	if !e.options.Keys.IsReady() || (!isLoaded && mustLoad) {
		return notReady("starting")
	}

	status := "ready"
	mode := e.options.Limits.Mode()
	hasLostRedis := mode == limiter.ModeLocal && e.options.Snapshot().Config.Redis.Enabled()
	if !isLoaded || hasLostRedis {
		status = "degraded"
	}

	return c.JSON(fiber.Map{"status": status, "limits": mode}, fiber.MIMEApplicationJSON)
}

// describeAPIs serves /openapi.json. By default, it responds with the generated document of all routes. With ?api=NAME,
// it responds with one of the documents that /docs shows, and with ?index, it lists their names.
func describeAPIs(c fiber.Ctx) error {
	call := callOf(c)

	load := call.snapshot.OpenAPI
	switch doc := call.Document(); {
	case doc != nil:
		load = doc.Load
	case call.query.Has("api"):
		return problem.NoRoute.Because("api must be a name that /openapi.json?index lists")
	case call.query.Has("index"):
		return listAPIs(c)
	}

	body, err := load()
	if err != nil {
		return err
	}

	return sendShared(c, fiber.MIMEApplicationJSON, "", body)
}

// listAPIs responds with the names of the entries of /docs that the client's address may read.
func listAPIs(c fiber.Ctx) error {
	call := callOf(c)

	client := call.request.Client.IP
	relayedFor := call.request.RelayedFor

	names := []string{}
	for _, doc := range call.snapshot.Documents() {
		if call.isAdmin || doc.Route == nil || doc.Route.CheckAddresses(client, relayedFor) == nil {
			names = append(names, doc.Name)
		}
	}

	// Swagger UI's "Try it out" button is disabled on the admin port. Its requests would go to the admin API, with the
	// reader's session.
	return c.JSON(fiber.Map{"apis": names, "try_it_out": !call.isAdmin}, fiber.MIMEApplicationJSON)
}
