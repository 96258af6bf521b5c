package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func expectRun(t *testing.T, line, pattern string) {
	t.Helper()
	var out bytes.Buffer
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	code := runCommand(ctx, strings.Fields(line), &out, &out)
	if got := fmt.Sprint(code, " ", &out); !regexp.MustCompile(pattern).MatchString(got) {
		t.Errorf("%s:\n%s\nwant %s", line, got, pattern)
	}
}

// startNode returns the addresses for nodes and for clients. The node stops with the test.
func startNode(t *testing.T, line string) (nodes, clients string) {
	ctx, cancel := context.WithCancel(t.Context())
	stdout, writer := io.Pipe()
	var running sync.WaitGroup
	running.Go(func() {
		if code := runCommand(ctx, strings.Fields(line), writer, t.Output()); writer.Close() != nil || code != 0 {
			t.Errorf("%s ended with %d", line, code)
		}
	})
	t.Cleanup(func() { cancel(); running.Wait() })

	var name string
	if _, err := fmt.Fscanf(stdout, "node %s nodes at %s etcd's API at %s\n", &name, &nodes, &clients); err != nil {
		t.Fatal(err)
	}

	return strings.TrimSuffix(nodes, ","), clients
}

// post reads the answer until it has want, and returns it or the error. Without a body it is a GET.
func post(cfg *tls.Config, url, body, want string) (line string) {
	request := must(http.NewRequest(map[bool]string{true: "GET", false: "POST"}[body == ""], url,
		strings.NewReader(body)))

	response, err := (&http.Client{
		Transport: &http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true},
		Timeout:   time.Minute,
	}).Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	for buffer := make([]byte, 1<<16); err == nil && !strings.Contains(line, want); {
		var n int
		n, err = response.Body.Read(buffer)
		line += string(buffer[:n])
	}

	return line
}

func expectAnswer(t *testing.T, cfg *tls.Config, url, body, want string) {
	t.Helper()
	if got := post(cfg, url, body, want); !strings.Contains(got, want) {
		t.Errorf("%s %s: got %s, want %s", url, body, got, want)
	}
}

func enableUsers(t *testing.T, cfg *tls.Config, url string) {
	for _, call := range [][2]string{
		{"user/add", `{"name":"root","password":"secret"}`},
		{"user/grant", `{"user":"root","role":"root"}`},
		{"role/add", `{"name":"r"}`},
		{"role/grant", `{"name":"r","perm":{"permType":"WRITE","key":"YQ=="}}`},
		{"enable", `{}`},
	} {
		expectAnswer(t, cfg, url+"/v3/auth/"+call[0], call[1], `"header"`)
	}
}

const anyPorts = " --listen-peer-urls=http://127.0.0.1:0 --log-level=warn --bcrypt-cost=4 --election-timeout=200 "

func TestWrongArgumentsAreNamedByTheirFlag(t *testing.T) {
	t.Chdir(t.TempDir())
	must(0, os.MkdirAll("old/member/snap", 0o700))
	for line, want := range map[string]string{
		"serve -etcd 127.0.0.1:0":                 `-dir: is required`,
		"serve -dir d -etcd https://[::1]:0":      `-etcd: .* no certificate`,
		"serve -dir d -etcd-ca ca":                `-etcd-ca: needs -etcd-cert`,
		"--client-crl-file crl":                   `--client-crl-file: is not supported`,
		"--peer-cert-allowed-cn a --auto-tls":     `(?s)--auto-tls: .*--peer-cert-allowed-cn: `,
		"--enable-grpc-gateway=false":             `--enable-grpc-gateway: `,
		"--client-cert-auth":                      `--client-cert-auth: needs --trusted-ca-file`,
		"--peer-client-cert-auth":                 `--peer-trusted-ca-file: are all needed`,
		"--initial-cluster default=https://a:1":   `--peer-trusted-ca-file: are all needed`,
		"--initial-cluster a=http://a:1":          `--initial-cluster: does not have this node`,
		"--data-dir old":                          `--data-dir: has etcd's own data`,
		"serve -dir d -listen 192.0.2.1:1":        `-listen: .* give -cert, .* upgrades with -insecure first`,
		"serve -dir d -etcd [::1]:0,192.0.2.1:1":  `-etcd: 192.0.2.1:1 .* give -etcd-cert .* -insecure`,
		"--listen-peer-urls http://192.0.2.1:1":   `--listen-peer-urls: .* give --peer-cert-file.*ETCD_INSECURE`,
		"--listen-client-urls http://192.0.2.1:1": `--listen-client-urls: .* give --cert-file .* --insecure`,
		"--listen-client-urls unix://a:1":         `--listen-client-urls: has "unix`,
	} {
		expectRun(t, line, `^2 etcdkv: .*`+want)
	}

	if entries := must(os.ReadDir(".")); len(entries) != 1 {
		t.Errorf("a refused start has left %v", entries)
	}

	t.Setenv("ETCD_VERSION", "3.5.0")
	expectRun(t, "", `^2 usage`)
	expectRun(t, "version", `^0 etcdkv \S+ \(go.+\), with the API of etcd 3\.\d+\.\d+\n$`)
	expectRun(t, "--version", `^0 etcd Version: 3\.\d+\.\d+\n`)
	t.Setenv("ETCD_PEER_AUTO_TLS", "1")
	expectRun(t, "", `^2 etcdkv: --peer-auto-tls: is not supported`)
	expectRun(t, "--peer-auto-tls=false", `^2 etcdkv: ETCD_PEER_AUTO_TLS: contradicts`)
}

func TestUnitOfSystemdIsToldWhenTheClusterIsReady(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("systemd is Linux's")
	}

	socket := must(net.ListenUnixgram("unixgram", &net.UnixAddr{Name: fmt.Sprint("@etcdkv-test-", os.Getpid())}))
	defer socket.Close()

	a, b, probes := porttest.Addr(t), porttest.Addr(t), porttest.Addr(t)
	t.Chdir(t.TempDir())
	t.Setenv("NOTIFY_SOCKET", socket.LocalAddr().String())
	t.Setenv("ETCD_INITIAL_CLUSTER", "a=http://"+a+",b=http://"+b)
	t.Setenv("ETCD_LISTEN_CLIENT_URLS", "http://localhost:0")
	t.Setenv("ETCD_SNAPSHOT_COUNT", "10000")
	t.Setenv("ETCD_LOG_LEVEL", "error")
	_, clients := startNode(t, "--name a --listen-peer-urls http://"+a+" --listen-metrics-urls http://"+probes)
	expectAnswer(t, nil, "http://"+probes+"/readyz", "", "no leader")
	message := make([]byte, 100)
	socket.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	if n, err := socket.Read(message); err == nil {
		t.Errorf("%s, without a leader", message[:n])
	}

	startNode(t, "--name b --listen-peer-urls http://"+b)
	socket.SetReadDeadline(time.Now().Add(time.Minute))
	for range 2 {
		if got := message[:must(socket.Read(message))]; string(got) != "READY=1" {
			t.Errorf("%s", got)
		}
	}

	expectAnswer(t, nil, "http://"+clients+"/v3/maintenance/status", "{}", `"leader"`)
	must(os.Stat("a.etcd"))
}

func TestClientsHaveTLSOfTheirOwn(t *testing.T) {
	t.Chdir(t.TempDir())
	forNodes, forClients := must(certs.NewAuthority("nodes", time.Hour)), must(certs.NewAuthority("clients", time.Hour))
	issue := func(ca *certs.Authority, name string) *tls.Config {
		cert, key, err := ca.Issue(name, time.Hour, "127.0.0.1")
		must(0, os.WriteFile(name+".key", must(key, err), 0o600))
		must(0, os.WriteFile(name+".crt", cert, 0o600))
		authority, _, err := ca.PEM()
		must(0, os.WriteFile(name+".ca", must(authority, err), 0o600))
		pair := must(tls.X509KeyPair(cert, key))
		return &tls.Config{
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
			RootCAs:              forClients.Pool(), MaxVersion: tls.VersionTLS12,
		}
	}

	node := issue(forNodes, "n1")
	root := issue(forClients, "root")
	anonymous := &tls.Config{RootCAs: forClients.Pool(), MaxVersion: tls.VersionTLS12}
	issue(forClients, "server")
	const serve = "serve -listen 127.0.0.1:0 -cert n1.crt -key n1.key -ca n1.ca -etcd-cert server.crt -etcd-key server.key "
	const etcd = anyPorts + "--cert-file server.crt --key-file server.key --trusted-ca-file server.ca "
	const status, refused = "/v3/maintenance/status", "tls: "

	plain := porttest.Addr(t)
	_, addr := startNode(t, serve+"-dir alone -etcd http://"+plain+",127.0.0.1:0")
	expectAnswer(t, anonymous, "https://"+addr+status, "{}", "version")
	expectAnswer(t, nil, "http://"+plain+status, "{}", "version")
	expectRun(t, etcd+"--listen-client-urls http://127.0.0.1:0", `^2 etcdkv: --cert-file: would guard nothing`)

	for flags, want := range map[string]string{
		"--data-dir users --client-cert-auth": "version",
		"--data-dir nameless":                 "user name is empty",
	} {
		_, addr = startNode(t, etcd+"--listen-client-urls https://127.0.0.1:0 "+flags)
		expectAnswer(t, anonymous, "https://"+addr+status, "{}", refused)
		expectAnswer(t, node, "https://"+addr+status, "{}", refused)
		enableUsers(t, root, "https://"+addr)
		expectAnswer(t, root, "https://"+addr+status, "{}", want)
	}
}

func TestWatchIsToldOfARestoreAndOfACopy(t *testing.T) {
	dir := t.TempDir()
	start := func(name string) (nodes, url string) {
		nodes, clients := startNode(t,
			anyPorts+"--listen-client-urls http://127.0.0.1:0 --data-dir "+filepath.Join(dir, name))
		return nodes, "http://" + clients
	}

	const put, resume = `{"key":"YQ=="}`, `{"create_request":{"key":"YQ==","start_revision":4}}`
	nodes, source := start("source")
	expectAnswer(t, nil, source+"/v3/kv/put", put, `"revision":"2"`)
	expectRun(t, "backup -server "+nodes+" -file "+filepath.Join(dir, "backup"), `^0 revision 2`)
	expectAnswer(t, nil, source+"/v3/kv/put", put, `"revision":"3"`)

	expectRun(t, "restore -name default -file "+filepath.Join(dir, "backup")+" -dir "+filepath.Join(dir, "restored"),
		`^0 revision 2`)
	_, restored := start("restored")
	expectAnswer(t, nil, restored+"/v3/watch", resume, `"compact_revision"`)
	expectAnswer(t, nil, restored+"/v3/kv/range", put, `"mod_revision":"2"`)

	enableUsers(t, nil, source)
	_, copied := start("copied")
	line := "copy -from " + source + " -to " + copied
	expectRun(t, line, `^1 .*user name is empty; see -from-user`)
	t.Setenv("ETCDKV_FROM_PASSWORD", "secret")
	expectRun(t, line+" -from-user root", `^0 copied 1 keys .*\n.*told to read again\ncopied 1 users and 1 roles`)
	expectAnswer(t, nil, copied+"/v3/watch", resume, `"compact_revision"`)
	expectAnswer(t, nil, copied+"/v3/auth/role/get", `{"role":"r"}`, `"perm":[{"permType":"WRITE","key":"YQ=="}]`)
}

func TestPortOfTheNodesServesNoKeysWhileAuthenticationIsEnabled(t *testing.T) {
	t.Chdir(t.TempDir())
	nodes, clients := startNode(t, anyPorts+"--listen-client-urls http://127.0.0.1:0")
	url, store := "http://"+clients, must(client.Open(client.Config{Servers: []string{nodes}}))
	defer store.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(store.Put(ctx, "k", nil))

	enableUsers(t, nil, url)
	_, readErr := store.Get(ctx, "k", raftstore.Local())
	_, _, writeErr := store.DeleteRange(ctx, raftstore.Range{})
	if !errors.Is(readErr, raftstore.ErrDenied) || !errors.Is(writeErr, raftstore.ErrDenied) {
		t.Errorf("reading: %v; deleting: %v", readErr, writeErr)
	}
	expectRun(t, "backup -file backup -server "+nodes, `^1 .*authentication is enabled.*snapshot save`)

	login := post(nil, url+"/v3/auth/authenticate", `{"name":"root","password":"secret"}`, `"token"`)
	disable := must(http.NewRequestWithContext(ctx, "POST", url+"/v3/auth/disable", strings.NewReader("{}")))
	disable.Header.Set("Authorization", regexp.MustCompile(`"token":"([^"]*)`).FindStringSubmatch(login)[1])
	must((&http.Transport{DisableKeepAlives: true}).RoundTrip(disable)).Body.Close()
	must(store.Get(ctx, "k"))
}

func TestPermitOpensThePortOfTheNodesToItsNames(t *testing.T) {
	t.Chdir(t.TempDir())
	ca := must(certs.NewAuthority("all", time.Hour))
	cert, key, err := ca.Issue("root", time.Hour, "127.0.0.1")
	must(0, err)

	authority, _, err := ca.PEM()
	for name, text := range map[string][]byte{
		"crt":    cert,
		"key":    key,
		"ca":     must(authority, err),
		"permit": []byte(`[{"Name": "root", "Write": [""]}]`),
	} {
		must(0, os.WriteFile(name, text, 0o600))
	}

	const files = " -cert crt -key key -ca ca "
	for flags, want := range map[string]string{
		"-dir a":                `^1 .*authentication is enabled`,
		"-dir b -permit permit": `^0 revision`,
	} {
		nodes, clients := startNode(t, "serve -name root -listen 127.0.0.1:0 -etcd 127.0.0.1:0"+files+flags)
		enableUsers(t, must(raftstore.LoadTLS("crt", "key", "ca", nil)), "https://"+clients)
		expectRun(t, "backup -file backup -server "+nodes+files, want)
	}
}

func TestInsecureAndHostsReachTheServer(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("ETCD_INSECURE", "true")
	t.Setenv("ETCD_HOSTS", "a.example,b.example")

	// The machine lacks this address, so a node that has passed the check fails to bind.
	expectRun(t, "serve -dir d -insecure -etcd 192.0.2.1:1", `^1 etcdkv: the address for etcd's API`)
	expectRun(t, "--listen-client-urls http://192.0.2.1:1", `^1 etcdkv: the address for etcd's API`)

	for _, line := range []string{
		"serve -dir d -listen 127.0.0.1:0 -etcd 127.0.0.1:0 -hosts a.example,b.example",
		anyPorts + "--listen-client-urls http://127.0.0.1:0",
	} {
		_, addr := startNode(t, line)
		for host, want := range map[string]int{"b.example": http.StatusOK, "c.example": http.StatusForbidden} {
			request := must(http.NewRequest(http.MethodGet, "http://"+addr+"/version", nil))
			request.Host = host
			response := must((&http.Transport{DisableKeepAlives: true}).RoundTrip(request))
			response.Body.Close()
			if response.StatusCode != want {
				t.Errorf("%s: %s: %s", line, host, response.Status)
			}
		}
	}
}

func TestHelpSaysWhatEachCommandDoes(t *testing.T) {
	for name := range commands {
		for _, line := range []string{"help " + name, name + " -h"} {
			expectRun(t, line, `^0 usage: etcdkv `+name+` \[flags]\n\n[A-Z].+\.\n`)
		}
	}
	expectRun(t, "help typo", `^2 etcdkv: there is no command "typo"`)
}
