package limits

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/valyala/fasthttp"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

// Results of Envoy's rate limit API (envoy.service.ratelimit.v3).
const (
	envoyOK        = 1
	envoyOverLimit = 2
)

// MaxEnvoyRequest is the size of the largest request in bytes, because it is read into memory. gRPC servers have the
// same default.
const MaxEnvoyRequest = 4 << 20

// maxDescriptors is how many descriptors a request may have, because each costs a Redis call. Envoy Gateway
// sends at most 64.
const maxDescriptors = 128

// envoyRequest is a RateLimitRequest. Each descriptor is a set of keys and values, such as the path and the
// address of a client.
type envoyRequest struct {
	domain      string
	descriptors []map[string]string
	hits        int
}

// AnswerEnvoy checks the limits of the route for another proxy, and writes a RateLimitResponse. body is the gRPC
// message with the RateLimitRequest. The entries of a descriptor take the place of the headers that a limit names in
// key_by; a limit with other keys does not apply. Each descriptor is charged to all its limits or to none.
//
// rejected is the error of the last limit that has rejected a descriptor, for the access log.
func (r *Reservations) AnswerEnvoy(ctx context.Context, body []byte, resp *fasthttp.Response) (rejected, err error) {
	asked, err := parseEnvoyRequest(body)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", problem.BadRequest, err)
	}
	overall, statuses := uint64(envoyOK), []byte(nil)
	for _, descriptor := range asked.descriptors {
		if err := ctx.Err(); err != nil {
			return rejected, err
		}
		descriptor["domain"] = asked.domain
		r.Decision = limiter.Decision{}
		code := uint64(envoyOK)
		if err := r.chargeNow(ctx, r.envoyBuckets(descriptor, asked.hits)); err != nil {
			code, overall, rejected = envoyOverLimit, envoyOverLimit, err
		}
		statuses = grpc.AppendBytes(statuses, 2, envoyStatus(code, &r.Decision))
	}
	message := append(grpc.AppendNumber(nil, 1, overall), statuses...)
	resp.Header.SetContentType("application/grpc")
	_ = resp.Header.SetTrailer("Grpc-Status") // an allowed name
	resp.Header.Set("Grpc-Status", "0")
	resp.SetBodyRaw(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...))
	return rejected, nil
}

// envoyBuckets returns the buckets of the limits for whose keys the descriptor has entries.
func (r *Reservations) envoyBuckets(descriptor map[string]string, hits int) (buckets []limiter.Bucket) {
	for _, l := range r.route.All {
		if len(l.keys) == 0 || l.failures != nil || slices.ContainsFunc(l.keys, func(k key) bool { return descriptor[k.Field] == "" }) {
			continue
		}
		for _, k := range l.keys {
			r.caller.Header.Set(k.Field, descriptor[k.Field])
		}
		bucket := r.bucket(l)
		bucket.NoWait = true // Envoy does not wait long for the answer
		bucket.Cost = min(bucket.Cost*hits, l.Capacity+1)
		buckets = append(buckets, bucket)
	}
	return buckets
}

// envoyStatus returns a DescriptorStatus: the code, the remaining tokens, and the time until there are more.
func envoyStatus(code uint64, d *limiter.Decision) []byte {
	status := grpc.AppendNumber(nil, 1, code)
	if d.Limit == nil {
		return status
	}
	wait := max(d.ResetAfter, d.RetryAfter)
	duration := grpc.AppendNumber(grpc.AppendNumber(nil, 1, uint64(wait/time.Second)), 2, uint64(wait%time.Second))
	return grpc.AppendBytes(grpc.AppendNumber(status, 3, uint64(max(d.Remaining, 0))), 4, duration)
}

func parseEnvoyRequest(body []byte) (envoyRequest, error) {
	r := envoyRequest{hits: 1}
	if len(body) < grpc.PrefixSize || body[0] != 0 || int(binary.BigEndian.Uint32(body[1:])) != len(body)-grpc.PrefixSize {
		return r, errors.New("expected exactly one uncompressed message")
	}
	err := eachField(body[grpc.PrefixSize:], func(field protowire.Number, number uint64, value []byte) error {
		switch field {
		case 1:
			r.domain = string(value)
		case 2:
			if len(r.descriptors) == maxDescriptors {
				return fmt.Errorf("more than %d descriptors", maxDescriptors)
			}
			descriptor := map[string]string{}
			r.descriptors = append(r.descriptors, descriptor)
			return parseDescriptor(value, descriptor)
		case 3:
			r.hits = max(int(min(number, 1<<30)), 1)
		}
		return nil
	})
	return r, err
}

func parseDescriptor(message []byte, into map[string]string) error {
	return eachField(message, func(field protowire.Number, _ uint64, entry []byte) error {
		if field != 1 {
			return nil
		}
		var parts [3]string // by field: 1 is the key, 2 is the value
		err := eachField(entry, func(field protowire.Number, _ uint64, value []byte) error {
			if field < 3 {
				parts[field] = string(value)
			}
			return nil
		})
		into[parts[1]] = parts[2]
		return err
	})
}

// eachField calls f for each field of a protobuf message, with its number or its text.
func eachField(message []byte, f func(field protowire.Number, number uint64, value []byte) error) error {
	for len(message) > 0 {
		field, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return protowire.ParseError(n)
		}
		message = message[n:]
		var number uint64
		var value []byte
		switch kind {
		case protowire.VarintType:
			number, n = protowire.ConsumeVarint(message)
		case protowire.BytesType:
			value, n = protowire.ConsumeBytes(message)
		default:
			n = protowire.ConsumeFieldValue(field, kind, message)
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		if err := f(field, number, value); err != nil {
			return err
		}
		message = message[n:]
	}
	return nil
}
