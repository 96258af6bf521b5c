package requestcount

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/internal/exposition"
)

// The bounds of the buckets, in seconds. Alerts name some of them, so they are kube-apiserver's.
var (
	durationBounds = []float64{
		0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1, 1.25, 1.5, 2, 3, 4, 5, 6, 8, 10, 15, 20, 30, 45, 60,
	}
	expiryBounds = []float64{
		0, 1800, 3600, 7200, 21600, 43200, 86400, 172800, 345600, 604800, 2592000, 7776000, 15552000, 31104000,
	}
)

type histogram struct {
	counts [24]uint64 // for each bound, and above all
	sum    float64
}

func (h *histogram) observe(bounds []float64, d time.Duration) {
	seconds := d.Seconds()

	bucket := 0
	for bucket < len(bounds) && seconds > bounds[bucket] { // most requests are in the first
		bucket++
	}

	h.counts[bucket]++
	h.sum += seconds
}

func (h *histogram) write(t *exposition.Text, labels exposition.Labels, bounds []float64) {
	if *h != (histogram{}) {
		t.AddHistogram(labels, bounds, h.counts[:len(bounds)+1], h.sum)
	}
}

// series is a copy of the counters of a kind.
type series struct {
	counters
	labels exposition.Labels
}

// copyCounters keeps requests from waiting while the text is written.
func (c *Counts) copyCounters() (all []series, certificates histogram) {
	c.mu.Lock()
	kinds := make([]kind, 0, len(c.kinds))
	for k, counted := range c.kinds {
		kinds = append(kinds, k)
		all = append(all, series{counters: counters{slices.Clone(counted.codes), counted.durations}})
	}
	certificates = c.certificates
	c.mu.Unlock()

	for i, k := range kinds {
		dryRun := ""
		if k.isDryRun {
			dryRun = "All"
		}

		all[i].labels = exposition.NewLabels("component", "apiserver", "dry_run", dryRun, "group", k.group,
			"resource", k.resource, "scope", k.scope, "subresource", k.subresource, "verb", k.verb,
			"version", k.version)
	}

	slices.SortFunc(all, func(a, b series) int { return cmp.Compare(a.labels, b.labels) })
	return all, certificates
}

// Write adds the series of requests to a scrape.
func (c *Counts) Write(t *exposition.Text) {
	all, certificates := c.copyCounters()

	t.Begin("apiserver_request_total", exposition.Counter, "Requests that have ended.")
	writeCodes(t, all, func(int) bool { return true })

	t.Begin("apiserver_request_terminations_total", exposition.Counter, "Requests beyond a limit, or out of time.")
	writeCodes(t, all, func(code int) bool {
		return code == http.StatusTooManyRequests || code == http.StatusGatewayTimeout
	})

	// Kubernetes takes the time of webhooks out of the second.
	for _, name := range []string{"apiserver_request_duration_seconds", "apiserver_request_sli_duration_seconds"} {
		t.Begin(name, exposition.Histogram, "Time of the requests that are no streams.")
		for i := range all {
			all[i].durations.write(t, all[i].labels, durationBounds)
		}
	}

	t.Begin("apiserver_client_certificate_expiration_seconds", exposition.Histogram,
		"Remaining life of the certificate with which a request came.")
	certificates.write(t, "", expiryBounds)

	t.Begin("apiserver_current_inflight_requests", exposition.Gauge, "Requests that are being served, without streams.")
	t.Add(`request_kind="mutating"`, float64(c.writing.Load()))
	t.Add(`request_kind="readOnly"`, float64(c.reading.Load()))

	t.Begin("apiserver_longrunning_requests", exposition.Gauge, "Open streams.")
	t.Add(`component="apiserver",verb="CONNECT"`, float64(c.connected.Load()))
	t.Add(`component="apiserver",verb="WATCH"`, float64(c.watching.Load()))
}

func writeCodes(t *exposition.Text, all []series, isWanted func(code int) bool) {
	for _, s := range all {
		for _, counted := range s.codes {
			if isWanted(counted.code) {
				t.Add(s.labels.With("code", strconv.Itoa(counted.code)), float64(counted.count))
			}
		}
	}
}
