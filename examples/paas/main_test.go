//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// The test binary is also the node, and the app that is rolled out.
func TestMain(m *testing.M) {
	switch os.Getenv("AS") {
	case "node":
		main()
	case "app":
		go http.ListenAndServe(net.JoinHostPort(os.Getenv("POD_IP"), os.Getenv("PORT")),
			http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				fmt.Fprint(w, os.Args[1], " ", os.Getenv("NODE_NAME"), " ", os.Getpid())
			}))

		terminated := make(chan os.Signal, 1)
		signal.Notify(terminated, syscall.SIGTERM)
		select {
		case <-terminated:
		case <-time.After(10 * time.Minute): // the test has failed and left it
		}
	default:
		os.Exit(m.Run())
	}

	syscall.Exit(0) // os.Exit would take a second with -race
}

func request(method, url, body string) (status int, answer string) {
	r, _ := http.NewRequest(method, url, strings.NewReader(body))
	r.Close = true
	response, err := (&http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{}}).Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > 2*time.Minute {
			t.Fatal("it never happened: ", what)
		}
	}
}

// machine is a node with ports of its own.
type machine struct {
	name, dir   string
	listen, api string
	token       string
	cmd         *exec.Cmd
}

func newMachine(t *testing.T, name string) *machine {
	return &machine{name: name, dir: t.TempDir(), listen: porttest.Addr(t), api: porttest.Addr(t)}
}

func (m *machine) appURL(name string) string { return "http://" + m.api + "/apps/" + name }

// start returns when the node has joined.
func (m *machine) start(t *testing.T, args ...string) {
	program, _ := os.Executable()
	cmd := exec.Command(program,
		append(args, "-name", m.name, "-dir", m.dir, "-listen", m.listen, "-api", m.api)...)

	m.cmd, cmd.Env, cmd.Stderr = cmd, append(os.Environ(), "AS=node", "TOKEN="+m.token), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })

	eventually(t, m.name+" answers", func() bool {
		status, _ := request("GET", m.appURL("web"), "")
		return status == http.StatusOK
	})
}

// statusOf asks for an app, with a password unless that is "".
func (m *machine) statusOf(t *testing.T, method, password string, header map[string]string) int {
	r, _ := http.NewRequest(method, m.appURL("web"), nil)
	r.Close, r.Host = true, header["Host"]
	for name, value := range header {
		r.Header.Set(name, value)
	}
	if password != "" {
		r.SetBasicAuth("admin", password)
	}

	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	return response.StatusCode
}

func TestWebPagesAndOtherUsersAreRejected(t *testing.T) {
	m := newMachine(t, "n1")
	m.start(t, "-host", "paas.example")

	for _, c := range []struct {
		method string
		header map[string]string
		want   int
	}{
		{"GET", map[string]string{"Host": "paas.example"}, http.StatusOK},
		{"PUT", map[string]string{"Host": "page.example"}, http.StatusForbidden},
		{"DELETE", map[string]string{"Sec-Fetch-Site": "cross-site"}, http.StatusForbidden},
	} {
		if status := m.statusOf(t, c.method, "", c.header); status != c.want {
			t.Errorf("%s with %v gets %d; want %d", c.method, c.header, status, c.want)
		}
	}

	// A socket belongs to the file system user of the thread that makes it. The thread ends with its goroutine.
	dialed := make(chan net.Conn, 1)
	go func() {
		defer close(dialed)
		runtime.LockOSThread()
		if os.Geteuid() != 0 || syscall.Setfsuid(65534) != nil {
			return
		}
		if conn, err := net.Dial("tcp", m.api); err == nil {
			dialed <- conn
		}
	}()

	conn := <-dialed
	if conn == nil {
		t.Skip("only root can act as another user")
	}
	defer conn.Close()

	fmt.Fprint(conn, "GET /apps/web HTTP/1.0\r\n\r\n")
	if text, _ := io.ReadAll(conn); !strings.HasPrefix(string(text), "HTTP/1.0 401") {
		t.Errorf("another user gets %q", text)
	}
}

func TestTheAPILeavesLoopbackOnlyWithAPassword(t *testing.T) {
	if _, err := chooseLogin(":8000", "", false); err == nil || !strings.Contains(err.Error(), "-insecure") {
		t.Errorf("without a password: %v", err)
	}

	login, err := chooseLogin(":8000", "right", false)
	if err != nil {
		t.Fatal(err)
	}

	server := httptest.NewServer(login.guard(http.NotFoundHandler()))
	defer server.Close()

	m := &machine{api: server.Listener.Addr().String()}
	for password, want := range map[string]int{"": 401, "wrong": 401, "right": 404} {
		if status := m.statusOf(t, "GET", password, nil); status != want {
			t.Errorf("the password %q gets %d; want %d", password, status, want)
		}
	}
}

func TestRollOutAndRestart(t *testing.T) {
	program, _ := os.Executable()
	n1, n2 := newMachine(t, "n1"), newMachine(t, "n2")
	n1.start(t)

	status, answer := request("POST", "http://"+n1.api+"/tokens", "")
	if json.Unmarshal([]byte(answer), &n2.token) != nil {
		t.Fatal(status, answer)
	}

	n2.start(t, "-join", n1.listen)
	deploy := func(through *machine, version string) (url string) {
		t.Helper()
		// One copy per node, so that the rollout waits for both.
		app := `{"replicas": 2, "maxUnavailable": 1, "pod": {"command": [%q, %q], "env": {"AS": "app"}, "hostPorts": [{"port": 1}]}}`
		status, answer := request("PUT", through.appURL("web"), fmt.Sprintf(app, program, version))
		if json.Unmarshal([]byte(answer), &url) != nil {
			t.Fatal(status, answer)
		}
		return url
	}

	askBothCopies := func(url, version string) map[string]bool {
		t.Helper()
		pages := map[string]bool{}
		eventually(t, "two copies answer", func() bool {
			status, page := request("GET", url, "")
			if status != http.StatusOK || !strings.HasPrefix(page, version+" ") {
				t.Fatalf("%s answers %d, %q; want %s", url, status, page, version)
			}
			pages[page] = true
			return len(pages) == 2
		})

		return pages
	}

	url := deploy(n2, "v1")
	askBothCopies(url, "v1")
	if again := deploy(n1, "v2"); again != url && !loopback.IsSingle() { // there, each node has a port for it
		t.Errorf("its address has changed from %s to %s", url, again)
	}

	before := askBothCopies(url, "v2")

	n2.cmd.Process.Signal(syscall.SIGTERM)
	if err := n2.cmd.Wait(); err != nil {
		t.Errorf("the shutdown: %v", err)
	}
	n2.start(t, "-join", n1.listen)
	if after := askBothCopies(deploy(n2, "v2"), "v2"); !maps.Equal(after, before) {
		t.Errorf("after a node's restart %v answer; before, %v", after, before)
	}

	for body, want := range map[string]string{
		`{"replica": 1}`:   "unknown field",
		`{"replicas": -1}`: "replicas",
		``:                 "EOF",
	} {
		if status, answer := request("PUT", n1.appURL("bad"), body); status < 400 || !strings.Contains(answer, want) {
			t.Errorf("%q is answered with %d, %q", body, status, answer)
		}
	}

	if status, answer := request("DELETE", n1.appURL("web"), ""); status != http.StatusOK {
		t.Fatal(status, answer)
	}

	eventually(t, "its pods are gone", func() bool {
		var pods []workload.Pod
		_, answer := request("GET", n2.appURL("web"), "")
		return json.Unmarshal([]byte(answer), &pods) == nil && len(pods) == 0
	})
}
