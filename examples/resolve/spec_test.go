package main

import (
	"context"
	"encoding/json"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/dnstest"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

// The program answers the specification's cases from manifests.
func TestSpecification(t *testing.T) {
	leak.Check(t)
	dnstest.CheckSpecification(t,
		func(t *testing.T, origin string, reverse []netip.Prefix, services []clusterparts.Service) string {
			var items []any
			for _, s := range services {
				for _, sl := range s.Slices {
					sl.Ports = slices.DeleteFunc(sl.Ports, func(p clusterparts.EndpointPort) bool {
						return p.Name == ""
					})
					items = append(items, sl)
				}
				// Kubernetes rejects an unnamed port if the service has several ports.
				s.Ports = slices.DeleteFunc(s.Ports, func(p clusterparts.ServicePort) bool { return p.Name == "" })
				items = append(items, s)
			}

			text, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": items})
			if err != nil {
				t.Fatal(err)
			}

			file := filepath.Join(t.TempDir(), "all.json")
			if err := os.WriteFile(file, text, 0o600); err != nil {
				t.Fatal(err)
			}

			args := []string{"-zone", origin}
			for _, p := range reverse {
				args = append(args, "-reverse", p.String())
			}

			return start(t, append(args, file)...)
		})
}

// start runs the program until the test ends, and returns its listen address.
func start(t *testing.T, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	status := make(chan int)
	go func() { status <- runResolve(ctx, args, nil, w, w) }()

	t.Cleanup(func() {
		r.Close()
		cancel()
		if s := <-status; s != 0 {
			t.Errorf("status %d", s)
		}
	})

	buf := make([]byte, 1000)
	n, err := r.Read(buf)
	if err != nil {
		t.Fatal(err)
	}

	addr := regexp.MustCompile(`^\d+ services and 0 other names of \S+ on \[(127\.0\.0\.1:\d+)\]\n$`).
		FindSubmatch(buf[:n])
	if addr == nil {
		t.Fatalf("%q", buf[:n])
	}

	return string(addr[1])
}
