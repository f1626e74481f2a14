package pipeline

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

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

// maxEnvoyRequest is the size of the largest request in bytes, because it is read into memory. gRPC servers have the same default.
const maxEnvoyRequest = 4 << 20

// maxDescriptors is how many descriptors a request may have, because each costs a call of Redis. Envoy Gateway sends at most 64.
const maxDescriptors = 128

// envoyRequest is a RateLimitRequest. Each descriptor is a set of keys and values, such as the path and the address of a client.
type envoyRequest struct {
	domain      string
	descriptors []map[string]string
	hits        int
}

// respondToEnvoy checks the limits of the route for another proxy. The keys of a descriptor take the place of the headers that a limit
// names in key_by. A limit with other keys does not apply.
func (req *request) respondToEnvoy() error {
	if req.grpc() != grpc.Native {
		return fmt.Errorf("%w: not a call of gRPC", problem.BadRequest)
	}
	if err := req.prepareBody(); err != nil {
		return err
	}
	asked, err := parseEnvoyRequest(req.ctx.Request.Body())
	if err != nil {
		return fmt.Errorf("%w: %w", problem.BadRequest, err)
	}
	overall, statuses := uint64(envoyOK), []byte(nil)
	for _, descriptor := range asked.descriptors {
		if err := req.context.Err(); err != nil {
			return err
		}
		descriptor["domain"] = asked.domain
		code := uint64(envoyOK)
		if !req.admits(descriptor, asked.hits) {
			code, overall = envoyOverLimit, envoyOverLimit
		}
		statuses = grpc.AppendBytes(statuses, 2, req.envoyStatus(code))
	}
	req.respondWithMessage(append(grpc.AppendNumber(nil, 1, overall), statuses...))
	return nil
}

// admits charges all limits that apply to the descriptor, or none.
func (req *request) admits(descriptor map[string]string, hits int) bool {
	var buckets []limiter.Bucket
	for _, l := range req.route.Limits {
		if l.takeKeys(req, descriptor) {
			bucket := l.bucket(req)
			bucket.NoWait = true // Envoy does not wait long for the answer
			bucket.Cost = min(bucket.Cost*hits, l.Capacity+1)
			buckets = append(buckets, bucket)
		}
	}
	req.outcome.rateLimit = limiter.Decision{}
	earlier := len(req.reserved.list)
	err := req.charge(buckets)
	req.reserved.commitFrom(earlier)
	req.reserved.list = req.reserved.list[:earlier]        // the response has a status for each descriptor, and there can be many
	req.outcome.refusal = cmp.Or(err, req.outcome.refusal) // the log names the last limit that has rejected a descriptor
	return err == nil
}

// takeKeys copies the keys of the limit from the descriptor to the headers. It returns false if one is missing, or if the limit has
// no keys.
func (l *Limit) takeKeys(req *request, descriptor map[string]string) bool {
	for _, key := range l.keys {
		value := descriptor[key.header]
		if value == "" {
			return false
		}
		req.ctx.Request.Header.Set(key.header, value)
	}
	return len(l.keys) > 0
}

// envoyStatus returns a DescriptorStatus: the code, the remaining tokens, and the time until there are more.
func (req *request) envoyStatus(code uint64) []byte {
	status, d := grpc.AppendNumber(nil, 1, code), &req.outcome.rateLimit
	if d.Limit == nil {
		return status
	}
	wait := max(d.ResetAfter, d.RetryAfter)
	duration := grpc.AppendNumber(grpc.AppendNumber(nil, 1, uint64(wait/time.Second)), 2, uint64(wait%time.Second))
	return grpc.AppendBytes(grpc.AppendNumber(status, 3, uint64(max(d.Remaining, 0))), 4, duration)
}

// respondWithMessage sends one message of gRPC.
func (req *request) respondWithMessage(message []byte) {
	resp := req.response
	resp.Header.SetContentType("application/grpc")
	_ = resp.Header.SetTrailer("Grpc-Status") // an allowed name
	resp.Header.Set("Grpc-Status", "0")
	resp.SetBodyRaw(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...))
}

func parseEnvoyRequest(body []byte) (envoyRequest, error) {
	r := envoyRequest{hits: 1}
	if len(body) < grpc.PrefixSize || body[0] != 0 || int(binary.BigEndian.Uint32(body[1:])) != len(body)-grpc.PrefixSize {
		return r, errors.New("not one message without compression")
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

// eachField calls f for each field of a message of Protocol Buffers, with its number or its text.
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
