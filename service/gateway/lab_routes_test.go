package gateway_test

import (
	"encoding/json"
	"io"
	"log/slog"
	"math"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// What the tests of routes and their policies share.

// saying is a route that answers with its own name.
func saying(name string, matches ...gateway.Match) gateway.Route {
	handler := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, name) }
	return gateway.Route{Name: name, Matches: matches, Handler: http.HandlerFunc(handler)}
}

func under(prefix string) []gateway.Match { return []gateway.Match{{Prefix: prefix}} }

// verdict is the text of a reply with status 200, and else the status.
func (r reply) verdict() string {
	if r.StatusCode == http.StatusOK {
		return r.text
	}
	return strconv.Itoa(r.StatusCode)
}

// expectHeaders takes "Name: value", with several values joined by "|", and "Name: " for a header that must be absent.
func expectHeaders(t testing.TB, h http.Header, want ...string) {
	t.Helper()
	for _, header := range want {
		name, value, _ := strings.Cut(header, ": ")
		expect(t, "header "+name, strings.Join(h.Values(name), "|"), value)
	}
}

// tallyVerdicts sends n requests one after the other.
func (l *lab) tallyVerdicts(n int, target string, headers ...string) map[string]int {
	l.Helper()
	counts := map[string]int{}
	for range n {
		counts[l.get(target, headers...).verdict()]++
	}
	return counts
}

// listVerdicts sends n requests one after the other, and joins the verdicts by spaces.
func (l *lab) listVerdicts(n int, target string, headers ...string) string {
	l.Helper()
	var all []string
	for range n {
		all = append(all, l.get(target, headers...).verdict())
	}
	return strings.Join(all, " ")
}

// expectShare checks that count of n draws fit a chance. By Bernstein's inequality it errs less than once in a billion
// times.
func expectShare(t testing.TB, what string, count, n int, chance float64) {
	t.Helper()
	const logOdds = 22.0
	mean := float64(n) * chance
	margin := logOdds/3 + math.Sqrt(logOdds*logOdds/9+2*logOdds*mean*(1-chance))
	if math.Abs(float64(count)-mean) > margin {
		t.Errorf("%s: %d of %d, want %.0f ± %.0f", what, count, n, mean, margin)
	}
}

// witness is a backend that keeps the requests that it gets, and answers with its host's name.
type witness struct {
	addr string

	mu   sync.Mutex
	seen []witnessed
}

type witnessed struct {
	*http.Request
	text string
}

func (l *lab) startWitness(host string) *witness {
	w := &witness{}
	w.addr = l.startBackend(host, func(out http.ResponseWriter, r *http.Request) {
		text, _ := io.ReadAll(r.Body)
		w.mu.Lock()
		w.seen = append(w.seen, witnessed{r, string(text)})
		w.mu.Unlock()
		io.WriteString(out, host)
	})
	return w
}

func (w *witness) count() int {
	synctest.Sleep(time.Millisecond) // on this network, the gateway takes a moment to find an idle connection open
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.seen)
}

func (w *witness) last(t testing.TB) witnessed {
	t.Helper()
	if w.count() == 0 {
		t.Fatal("the backend has got no request")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen[len(w.seen)-1]
}

// logBook keeps the records of a logger as JSON.
type logBook struct{ logtest.Buffer }

func (b *logBook) String() string {
	synctest.Wait()
	return b.Buffer.String()
}

func (b *logBook) newLogger() *slog.Logger { return slog.New(slog.NewJSONHandler(b, nil)) }

func (b *logBook) recordsOf(message string) (records []map[string]any) {
	for line := range strings.Lines(b.String()) {
		var record map[string]any
		if json.Unmarshal([]byte(line), &record) == nil && record["msg"] == message {
			records = append(records, record)
		}
	}
	return records
}
