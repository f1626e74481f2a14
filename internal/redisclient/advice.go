package redisclient

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
)

// Advice says what an operator must change to fix the error of a call. It returns "" if the error does not
// point to a setting. It does not call Redis.
//
// It matches error messages, because most of these replies have only the code ERR. TestRedisAdvice provokes them on
// real servers.
func (c *Client) Advice(err error) string {
	if err == nil {
		return ""
	}

	text := strings.ToLower(err.Error())
	has := func(parts ...string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
	}

	fromSentinel := has("all sentinels specified")
	badPassword := has("wrongpass", "noauth", "invalid password", "without any password configured")
	lacksCommand := has("unknown command", "unknown subcommand", "unknown redis command", "unsupported command")

	switch {
	case fromSentinel && badPassword:
		return "correct redis.sentinel_username and redis.sentinel_password; " +
			"if redis.addrs are not sentinels, change redis.mode"
	case fromSentinel && lacksCommand:
		return "redis.addrs are not sentinels: list the sentinels, or set redis.mode to standalone or cluster"
	case fromSentinel && errors.Is(err, redis.Nil):
		return "the sentinels do not know this master: correct redis.master_name"
	case badPassword:
		return "correct the username and the password in redis.url, or redis.username and redis.password"
	case has("noperm") && has("cluster|shards"):
		return "set redis.mode to standalone; or, for a Redis Cluster, " +
			"give the user the ACL permissions that docs/operate/redis.md lists"
	case has("noperm") && has("cluster|nodes") && c.mode != ModeCluster:
		return "the server is part of a Redis Cluster: set redis.mode to cluster, " +
			"and give the user the ACL permissions that docs/operate/redis.md lists"
	case has("noperm", "the user executing the script", "acl failure in script"):
		return "give the user in Redis the ACL permissions that docs/operate/redis.md lists, " +
			"for the keys of redis.key_prefix"
	case has("crossslot"):
		return `put all keys on one shard with redis.key_prefix: "{gateway}", as docs/operate/redis.md describes`
	case c.mode != ModeCluster && has("moved ", "clusterdown", "not allowed in cluster mode"):
		return "the server is part of a Redis Cluster: set redis.mode to cluster"
	case has("cluster support disabled"):
		return "the server is not part of a Redis Cluster: set redis.mode to standalone"
	case c.mode == ModeStandalone && has("readonly "):
		return "the server is a replica: use the address of the master, or set redis.mode to sentinel"
	case c.mode == ModeCluster && has("unknown command 'cluster'", "command is not allowed"):
		return "the server is not part of a Redis Cluster: " +
			"set redis.mode to sentinel for a sentinel, or to standalone for a proxy or a managed Redis"
	case lacksCommand:
		return "if the server is a sentinel, set redis.mode to sentinel; " +
			"otherwise it or its proxy lacks a command that docs/operate/redis.md lists: " +
			"enable the command, or connect to Redis directly"
	case has("certificate is valid for", "certificate is not valid for any names", "doesn't contain any ip sans"):
		return "connect to a host name that the server's certificate has, or write that name in redis.tls.server_name"
	case errors.Is(err, errNoTLS):
		return "unless Redis hangs, this port has no TLS: use its TLS port, or redis:// and no redis.tls"
	case errors.Is(err, errClosedWithoutReply):
		return "if Redis is running, check whether it needs TLS (rediss:// or redis.tls.enabled), " +
			"or whether a proxy such as twemproxy closes connections on commands that it lacks: " +
			"then connect to Redis directly"
	}

	return certfile.Advice(err, "redis.tls.ca_file")
}

// withAdvice appends the result of [Client.Advice] to err, if there is any.
func (c *Client) withAdvice(err error) error {
	if advice := c.Advice(err); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}
	return err
}
