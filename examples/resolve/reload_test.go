package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func newTestLoader(t *testing.T, opt options, stdin io.Reader) *zoneLoader {
	t.Helper()
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local"})
	if err != nil {
		t.Fatal(err)
	}

	l, err := newZoneLoader(zone, opt, stdin, t.Output())
	if err != nil {
		t.Fatal(err)
	}

	return l
}

// serviceManifests returns n services with 20 endpoints each.
func serviceManifests(n int) string {
	var text strings.Builder
	for i := range n {
		var endpoints []string
		for j := range 20 {
			endpoints = append(endpoints, fmt.Sprintf(`{"addresses":["10.%d.%d.%d"]}`, j, i>>8, i&255))
		}
		fmt.Fprintf(&text, `{"apiVersion":"v1","kind":"Service","metadata":{"name":"s%d"},"spec":{"clusterIP":"None"}}
{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","metadata":{"name":"s%[1]d","labels":{"kubernetes.io/service-name":"s%[1]d"}},
"addressType":"IPv4","endpoints":[%s]}`, i, strings.Join(endpoints, ","))
	}

	return text.String()
}

// Decoded, the endpoints alone would take 2,880 bytes per service.
func TestMemoryPerService(t *testing.T) {
	const services = 500
	file := writeTempFile(t, "")

	l := newTestLoader(t, options{paths: []string{file}}, nil)
	var heap []int
	for _, n := range []int{1, services, 1} {
		if err := os.WriteFile(file, []byte(serviceManifests(n)), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := l.loadZone(t.Context()); err != nil || l.zone.Stats().Services != n {
			t.Fatalf("%v: %+v, want %d services", err, l.zone.Stats(), n)
		}
		heap = append(heap, leak.HeapBytes())
	}

	if each := (heap[1] - heap[0]) / services; each > 1500 {
		t.Errorf("%d bytes per service", each)
	}
}

func TestUnsyncedUntilManifestsAreRead(t *testing.T) {
	stdin, w := io.Pipe()
	l := newTestLoader(t, options{paths: []string{"-"}, zoneFile: writeTempFile(t, "www A 10.0.0.1")}, stdin)
	loaded := make(chan error)
	go func() { loaded <- l.loadZone(t.Context()) }()
	io.WriteString(w, serviceManifests(1))
	early := l.zone.Stats().Synced
	w.Close()
	if err := <-loaded; err != nil || early || !l.zone.Stats().Synced {
		t.Errorf("%v; synced while reading: %t; %+v", err, early, l.zone.Stats())
	}
}

func TestUnreadPodFieldsAreNamed(t *testing.T) {
	const pod = "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: a}, spec: {nodeName: n1, future: 1}, status: {podIP: 10.0.0.9}}"
	_, out, errs := resolve(t, pod, "-pods", "verified", "-query", "10-0-0-9.a.pod.cluster.local")
	if out != "10.0.0.9\n" || strings.Count(errs, "Pod a/p: ignoring spec.future") != 1 {
		t.Errorf("%q, %q", out, errs)
	}
}

func TestSkipInvalid(t *testing.T) {
	file := writeTempFile(t, "www A 10.0.0.1\nbad A nonsense\n")
	for flag, want := range map[string]string{"-skip-invalid": "10.0.0.1\n", "-skip-invalid=false": ""} {
		_, out, errs := resolve(t, "", flag, "-zonefile", file, "-query", "www.cluster.local")
		if out != want || strings.Count(errs, "line 2") != 1 {
			t.Errorf("%s: %q, %q", flag, out, errs)
		}
	}
}

func TestFilesAsEditorsSaveThem(t *testing.T) {
	const manifest = "apiVersion: v1\nkind: Namespace\nmetadata: {name: a}\n---\n" +
		"apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: a}\nspec: {clusterIP: 10.0.0.5, ports: [{port: 80}]}\n"
	for name, save := range map[string]func(string) string{
		"BOM":    func(s string) string { return "\ufeff" + s },
		"CR":     func(s string) string { return strings.ReplaceAll(s, "\n", "\r") },
		"UTF-16": func(s string) string { return "\xff\xfe" + strings.Join(strings.Split(s, ""), "\x00") + "\x00" },
	} {
		zoneFile := writeTempFile(t, save("www CNAME shop\nshop CNAME web.a.svc\n"))
		_, out, errs := resolve(t, save(manifest), "-", "-zonefile", zoneFile, "-query", "www.cluster.local")
		if out != "10.0.0.5\n" || errs != "" {
			t.Errorf("%s: %q, %q", name, out, errs)
		}
	}
}

func TestEmptyFilesAreNamed(t *testing.T) {
	empty := writeTempFile(t, "")
	_, _, errs := resolve(t, "", empty, "-zonefile", empty, "-query", "www.cluster.local")
	if !strings.Contains(errs, "is empty") || !strings.Contains(errs, "no valid Service") {
		t.Errorf("%q", errs)
	}

	l := newTestLoader(t, options{zoneFile: writeTempFile(t, "www A 10.0.0.1")}, nil)
	first := l.loadZone(t.Context())

	l.opt.zoneFile = empty
	if err := l.loadZone(t.Context()); first != nil || err == nil || l.zone.Stats().Static != 1 {
		t.Errorf("%v, then %v: %+v", first, err, l.zone.Stats())
	}
}
