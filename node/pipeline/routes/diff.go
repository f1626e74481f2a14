package routes

import (
	"reflect"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/quotaid"
)

// Diff returns what changes if next replaces old. To [DiffSettings], it adds what happens to the counts of quotas.
func Diff(old, next *config.Config) config.Difference {
	d := DiffSettings(old, next)
	d.AffectsCustomers = append(d.AffectsCustomers, diffQuotas(old, next)...)
	return d
}

// DiffSettings is [Diff] for a node, which knows better where its quotas count. To [config.Config.Diff], it adds which
// upstreams gain or lose the users' JWTs.
func DiffSettings(old, next *config.Config) config.Difference {
	d := old.Diff(next)
	diffForwardJWT(&d, old, next)
	return d
}

// diffForwardJWT adds the changes of forward_jwt that a comparison of values misses, because its default depends on the
// route. It warns if an upstream that gets a credential begins to get JWTs too.
func diffForwardJWT(d *config.Difference, old, next *config.Config) {
	written := func(cfg *config.Config) string {
		if !cfg.Source().IsSet("forward_jwt") {
			return ""
		}
		return strconv.FormatBool(cfg.ForwardJWT)
	}
	changesAtTop := written(old) != written(next)
	if changesAtTop && old.ForwardJWT == next.ForwardJWT {
		d.Changes = append(d.Changes, strictyaml.Change{Key: "forward_jwt", Old: written(old), New: written(next)})
	}

	oldIndexes := map[string]int{}
	for i := range old.Routes {
		oldIndexes[routeID(&old.Routes[i])] = i
	}

	for j := range next.Routes {
		route := &next.Routes[j]
		name, _ := route.Identity(next.Source())
		i, existed := oldIndexes[routeID(route)]
		forwarded := existed && old.JWTHandlingOf(i) == config.KeepJWT
		forwards := next.JWTHandlingOf(j) == config.KeepJWT

		isWritten := route.ForwardJWT != nil || written(next) != ""
		sentBoth := forwarded && old.SendsCredential(&old.Routes[i])
		if forwards && isWritten && !sentBoth && next.SendsCredential(route) {
			d.OpensAccess = append(d.OpensAccess,
				"an upstream that gets a credential also gets the JWTs of users (route "+name+")")
		}

		if !existed || forwards == forwarded {
			continue
		}
		isListed := changesAtTop || !reflect.DeepEqual(old.Routes[i].ForwardJWT, route.ForwardJWT)
		if !isListed {
			d.Changes = append(d.Changes, strictyaml.Change{
				Key: "routes[" + name + "].forward_jwt",
				Old: strconv.FormatBool(forwarded),
				New: strconv.FormatBool(forwards),
			})
		}
	}
}

// DescribeQuotas returns the quotas of a configuration; see [limits.DescribeQuotas].
func DescribeQuotas(cfg *config.Config) []quotaid.Quota { return limits.DescribeQuotas(cfg, routeID) }

// diffQuotas returns what happens to the counts of quotas on a node that has run only old.
func diffQuotas(old, next *config.Config) []string {
	var table quotaid.Table
	now := time.Now()
	before, _ := table.Assign(nil, DescribeQuotas(old), now) // nothing is ambiguous in an empty table

	after, err := table.With(before, now).Assign(nil, DescribeQuotas(next), now)
	if err != nil {
		return []string{"a node refuses the new file: " + err.Error()}
	}
	return quotaid.Diff(before, after)
}
