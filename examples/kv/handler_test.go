package main

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

func sendHTTP(t *testing.T, cfg *tls.Config, base, request, body string) *http.Response {
	t.Helper()
	method, target, _ := strings.Cut(request, " ")

	r, err := http.NewRequestWithContext(t.Context(), method, base+target, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}

	response, err := (&http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}

	return response
}

func TestHTTPProtocol(t *testing.T) {
	_, url := serveInProcess(t, t.TempDir())
	lease := ""
	for _, c := range []struct {
		request, body string
		status        int
		pattern       string
	}{
		{"PUT /kv?key=a", "one", 200, `^2\n$`},
		{"PUT /kv?key=a&if-absent=true", "two", 409, "must be absent"},
		{"PUT /kv?key=a&if-revision=x", "two", 400, "if-revision"},
		{"GET /kv?key=a&local=true", "", 200, "^one$"},
		{"GET /kv?key=b", "", 404, "not found"},
		{"POST /txn", `{"if":["a = one"],"then":["put b two","get a"]}`, 200, `{"succeeded":true,"revision":3,"kvs":.{"op":"put","key":"a","value":"one"`},
		{"GET /list?reverse=true&limit=1", "", 200, `^{"op":"put","key":"b","value":"two","revision":3}\n$`},
		{"DELETE /kv?key=b", "", 200, `^4\n$`},
		{"POST /lease?ttl=1h", "", 200, `{"id":(\d+),"ttl":"1h0m0s"`},
		{"PUT /kv?key=c&lease=LEASE", "", 200, "5"},
		{"PUT /lease?id=LEASE", "", 200, `"ttl":"1h0m0s"`},
		{"GET /lease", "", 200, `"keys":."c".`},
		{"DELETE /lease?id=LEASE", "", 200, "^$"},
		{"PUT /lease?id=LEASE", "", 404, "no such lease"},
		{"GET /members", "", 200, `"name":"n1".*"leads":true`},
		{"GET /hash?revision=2", "", 200, `^[0-9a-f]{16}\t2\n$`},
		{"POST /compact?revision=3", "", 200, "^$"},
		{"POST /forget?name=nobody", "", 200, "^$"},
		{"POST /lead?name=nobody", "", 400, "not one of the other voters"},
		{"GET /status", "", 200, `"Oldest": 3`},
		{"POST /add?key=n&by=-2&ttl=1h", "", 200, `^-2\n$`},
		{"POST /add?key=a", "", 409, "not a number"},
		{"PUT /kv?key=n&ttl=soon", "", 400, "ttl"},
		{"GET /list?prefix=n", "", 200, `"expires":"2`},
	} {
		response := sendHTTP(t, nil, url, strings.Replace(c.request, "LEASE", lease, 1), c.body)
		text, _ := io.ReadAll(response.Body)
		response.Body.Close()
		match := regexp.MustCompile(c.pattern).FindStringSubmatch(string(text))
		if response.StatusCode != c.status || match == nil {
			t.Errorf("%s: %d %q; want %d %s", c.request, response.StatusCode, text, c.status, c.pattern)
		} else if len(match) > 1 {
			lease = match[1]
		}
	}

	for request, want := range map[string]string{
		"GET /watch?prefix=a": `{"op":"put","key":"a"`,
		"POST /lock?name=l":   `{"token":`,
	} {
		response := sendHTTP(t, nil, url, request, "")
		if line, err := bufio.NewReader(response.Body).ReadString('\n'); !strings.HasPrefix(line, want) {
			t.Errorf("%s: %q, %v", request, line, err)
		}
		response.Body.Close()
	}

	backup := sendHTTP(t, nil, url, "GET /backup", "")
	defer backup.Body.Close()

	if _, err := raftstore.VerifyBackup(backup.Body); err != nil {
		t.Error(err)
	}
}

// checkPermissionsOverHTTP takes the cluster of TestCertificatesAndPermissions, and a lease with a key that app may not
// write.
func checkPermissionsOverHTTP(t *testing.T, certs, url, lease string) {
	cfg, err := loadCredentials("app", "", certs, nil)
	if err != nil {
		t.Fatal(err)
	}

	for status, requests := range map[int][]string{
		http.StatusOK: {"PUT /kv?key=app/a", "GET /kv?key=config/a", "GET /list?prefix=app/", "GET /members"},
		http.StatusForbidden: {
			"PUT /kv?key=config/a", "DELETE /kv?key=config/a", "GET /kv?key=other", "GET /list",
			"GET /watch?prefix=config", "POST /lock?name=l",
			"GET /lease", "PUT /lease?id=" + lease, "DELETE /lease?id=" + lease, "POST /compact?revision=2",
			"GET /hash?revision=0", "GET /backup",
			"POST /forget?name=n1", "POST /lead?name=n1", "POST /add?key=config/n",
		},
	} {
		for _, request := range requests {
			response := sendHTTP(t, cfg, url, request, "1")
			response.Body.Close()
			if response.StatusCode != status {
				t.Errorf("app: %s: %s; want %d", request, response.Status, status)
			}
		}
	}
}
