package builtin

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/prometheus/common/expfmt"

	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Anybody can request /metrics on the data port and leave the response unread, which keeps it in memory. To bound that
// memory, all readers share one rendered response (a scrape) per format for scrapeTTL, and the node keeps at most
// maxScrapes of them. maxScrapes is more than the number of formats, so a client cannot force out an unexpired scrape
// by asking for other formats.
const (
	scrapeTTL  = time.Second
	maxScrapes = 8
)

// scrape is a rendered response to /metrics.
type scrape struct {
	format string // the content type and the encoding that were asked for
	header http.Header
	body   []byte

	expiry time.Time
	// evict cancels evicted when the scrape is dropped, which disconnects the clients that are still reading it. Both
	// are nil on the admin port.
	evicted context.Context
	evict   context.CancelFunc
}

// send responds with the scrape.
func (s *scrape) send(c fiber.Ctx) error {
	callOf(c).evicted = s.evicted

	return sendShared(c, s.header.Get(fiber.HeaderContentType), s.header.Get(fiber.HeaderContentEncoding), s.body)
}

// metrics responds to /metrics. It renders one response at a time, so that scrapes cannot keep all CPUs busy. On the
// data port, it reuses a recent scrape. The admin port always gets a fresh one.
func (e *Endpoints) metrics(c fiber.Ctx) error {
	contentType, encoding := negotiateMetrics(c)
	format := contentType + encoding
	isShared := !callOf(c).isAdmin

	e.scraping.Lock()
	defer e.scraping.Unlock()

	for _, s := range e.scrapes {
		if isShared && s.format == format && e.options.Now().Before(s.expiry) {
			return s.send(c)
		}
	}

	header, body, err := telemetry.Scrape(e.options.Registry, contentType, encoding)
	if err != nil {
		return err
	}

	s := scrape{
		format: format,
		header: header,
		body:   body,
		expiry: e.options.Now().Add(scrapeTTL),
	}
	if isShared {
		s.evicted, s.evict = context.WithCancel(context.Background())
		e.scrapes = append(e.scrapes, s)
	}
	if len(e.scrapes) > maxScrapes {
		e.scrapes[0].evict()
		e.scrapes = slices.Delete(e.scrapes, 0, 1)
	}

	return s.send(c)
}

// negotiateMetrics selects the format of /metrics from the client's Accept and Accept-Encoding headers. The content
// type is OpenMetrics, protobuf or plain text, and the encoding is "gzip" or "".
func negotiateMetrics(c fiber.Ctx) (contentType, encoding string) {
	header := http.Header{fiber.HeaderAccept: {c.Get(fiber.HeaderAccept)}}
	accepted := expfmt.NegotiateAccept(header, expfmt.DefaultOpenMetricsAcceptedFormats()...).FormatType()
	if accepted != expfmt.TypeOpenMetrics && accepted != expfmt.TypeProtoDelim {
		accepted = expfmt.TypeTextPlain
	}

	if c.Request().Header.HasAcceptEncoding("gzip") {
		encoding = "gzip"
	}

	return string(expfmt.NewFormat(accepted)), encoding
}
