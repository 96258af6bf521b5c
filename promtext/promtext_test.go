package promtext_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/promtext"
)

func ExampleEncode() {
	stats := struct {
		Requests map[string]uint64 `prom:"label=route"`
	}{Requests: map[string]uint64{"shop": 3}}
	fmt.Printf("%s", promtext.Encode("app", stats))
	// Output:
	// # HELP app_info What app says of itself.
	// # TYPE app_info gauge
	// app_info 1
	// # HELP app_requests_total Field Requests of the Stats of app.
	// # TYPE app_requests_total counter
	// app_requests_total{route="shop"} 3
}

func TestEncodeTakesAnyValue(t *testing.T) {
	type chain struct {
		Length int
		Next   *chain
	}

	for _, stats := range []any{nil, 3, (*chain)(nil)} {
		if got := promtext.Encode("app", stats); got != nil {
			t.Errorf("%#v gives %s", stats, got)
		}
	}

	ring := &chain{Length: 1}
	ring.Next = ring

	got := string(promtext.Encode("app", ring))
	if !strings.Contains(got, "app_length 1\n") || strings.Contains(got, "next") {
		t.Errorf("a ring gives %s", got)
	}
}
