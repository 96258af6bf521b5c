package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestPortsBeyondLoopbackNeedCredentialsOrInsecure(t *testing.T) {
	for _, name := range []string{"-listen", "-http"} {
		for _, addr := range []string{":1", "192.0.2.1:1", "node.example:1"} {
			_, err := parseServeFlags([]string{name, addr}, io.Discard)
			if exitCodeFor(err) != exitUsage || !strings.HasPrefix(err.Error(), name) ||
				!strings.Contains(err.Error(), "upgrades with -insecure first") {
				t.Errorf("%s %s: %v", name, addr, err)
			}

			opt, err := parseServeFlags([]string{name, addr, "-insecure"}, io.Discard)
			if err != nil || !opt.store.Insecure {
				t.Errorf("%s %s -insecure: %v", name, addr, err)
			}
		}
	}
}

func TestWebPageCannotDriveTheNode(t *testing.T) {
	_, url := startNode(t, "-dir", t.TempDir(), "-hosts", "other.example,listed.example")
	for _, c := range []struct {
		method, host, site string
		want               int
	}{
		{"PUT", "localhost", "", http.StatusOK},
		{"GET", "listed.example:8001", "", http.StatusOK},
		{"GET", "page.example", "same-origin", http.StatusForbidden},
		{"PUT", "localhost", "cross-site", http.StatusForbidden},
	} {
		r, err := http.NewRequestWithContext(t.Context(), c.method, url+"/kv?key=k", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = c.host
		r.Header.Set("Sec-Fetch-Site", c.site)

		response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != c.want {
			t.Errorf("%+v: %s", c, response.Status)
		}
	}
}
