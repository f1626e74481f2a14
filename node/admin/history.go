package admin

import (
	"bufio"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"iter"
	"strconv"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// rowsPerCaller is how many rows of a history take as much memory as one caller in a list of the usage.
const rowsPerCaller = 2

// oneExportAtATime is [Server.oneListingAtATime] for the history of all callers. One caller's history needs no scan, so
// it does not wait.
func (s *Server) oneExportAtATime(c fiber.Ctx) error {
	if c.Query("key") != "" {
		return c.Next()
	}
	return s.oneListingAtATime(c)
}

// listHistory responds to GET /limits/NAME/history?key=KEY&from=DAY&to=DAY&by=day,route,split&format=csv.
func (s *Server) listHistory(c fiber.Ctx) error {
	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}

	format := c.Query("format", "json")
	if err := check.OneOf("format", format, "json", "csv"); err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	ctx, cancel := context.WithTimeout(c.Context(), maxListingTime)
	defer cancel()

	listing := limits.HistoryListing{
		HistoryQuery: limits.HistoryQuery{
			From:   c.Query("from"),
			To:     c.Query("to"),
			Period: c.Query("period"),
			By:     c.Query("by"),
		},
		Limit:   name,
		Key:     c.Query("key"),
		MaxRows: rowsPerCaller * s.opts.MaxListedCallers,
	}
	history, rows, err := s.opts.Limits.ListHistory(ctx, s.opts.Snapshot().Limits, listing)
	if errors.Is(err, quota.ErrTooManyRows) {
		err = fmt.Errorf("the history has more than %d rows, which is the most that this node can list; "+
			"ask for fewer days, for one key, or with less in by", listing.MaxRows)
	}
	if err != nil {
		return withListingStatus(err)
	}

	if format == "csv" {
		setCSVHeaders(c, history.Provisional, history.CountingSince, history.Warning)
		return c.SendStreamWriter(func(w *bufio.Writer) {
			_ = WriteHistoryCSV(w, rows) // fails only if the client has left
		})
	}

	otherFields := struct {
		limits.History
		Rows *struct{} `json:"rows,omitempty"` // hides the field of History
	}{History: history}
	return sendListJSON(c, otherFields, "rows", rows)
}

// WriteHistoryCSV is like [WriteUsageCSV] for the rows of a history.
func WriteHistoryCSV(w io.Writer, rows iter.Seq[limits.HistoryRow]) error {
	table := csv.NewWriter(w)

	_ = table.Write([]string{"key", "day", "route", "split", "used"})
	for row := range rows {
		used := strconv.Itoa(row.Used)
		cells := []string{asText(row.Key), row.Day, asText(row.Route), asText(row.Split), used}
		if err := table.Write(cells); err != nil {
			return err
		}
	}

	table.Flush()
	return table.Error()
}
