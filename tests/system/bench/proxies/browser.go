//go:build linux

package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const manyUsers = 5000

// browserRequest is what a web application sends from Chrome: 15 headers with 8 cookies. The token is left open.
const browserRequest = "GET " + benchenv.BrowserPath + " HTTP/1.1\r\n" +
	"Host: api.app.example\r\n" +
	"Sec-Ch-Ua-Platform: \"Windows\"\r\n" +
	"Authorization: Bearer %s\r\n" +
	"User-Agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) " +
	"Chrome/141.0.0.0 Safari/537.36\r\n" +
	"Accept: application/json, text/plain, */*\r\n" +
	"Sec-Ch-Ua: \"Google Chrome\";v=\"141\", \"Not?A_Brand\";v=\"8\", \"Chromium\";v=\"141\"\r\n" +
	"Sec-Ch-Ua-Mobile: ?0\r\n" +
	"Origin: https://app.example\r\n" +
	"Sec-Fetch-Site: same-site\r\n" +
	"Sec-Fetch-Mode: cors\r\n" +
	"Sec-Fetch-Dest: empty\r\n" +
	"Referer: https://app.example/\r\n" +
	"Accept-Encoding: gzip, deflate, br, zstd\r\n" +
	"Accept-Language: en-US,en;q=0.9\r\n" +
	"Cookie: _ga=GA1.1.1482930571.1764581234; _gid=GA1.1.907214655.1764581234; _fbp=fb.1.1764581234567.482910375; " +
	"session=5f2b8c1e9a7d4c3b8e6f0a1d2c4b6e8f; csrftoken=Zk3Qm9Xv2Lr8Tn5Wb1Yc7Hd4Jf6Gs0Pa; consent=all; " +
	"locale=en-US; theme=dark\r\n\r\n"

// browserRequests returns one request for each user.
func browserRequests(tb testing.TB, users int) (requests [][]byte) {
	for user := range users {
		requests = append(requests, fmt.Appendf(nil, browserRequest, harness.Token(tb, fmt.Sprint("user-", user))))
	}
	return requests
}

// browserScenarios returns the scenarios in which all proxies get the same requests from browsers. Limits serve one
// busy user from leases, but many users with a request per second need Redis more often.
func browserScenarios(tb testing.TB, proxies []proxy) []scenario {
	proxies = slices.DeleteFunc(slices.Clone(proxies), func(p proxy) bool {
		return p.name != nameNginx && p.Node == nil // only gateways have a node
	})
	one := browserRequests(tb, 1)
	many := browserRequests(tb, manyUsers)
	return []scenario{
		{"browser headers", speedMetrics, proxies, 15, func(p proxy) []float64 {
			return p.measure(tb, one, duration(), 0)
		}},
		{"browser headers, 5,000 users", speedMetrics, proxies, 7, func(p proxy) []float64 {
			return p.measure(tb, many, 2*duration(), constantRate())
		}},
	}
}
