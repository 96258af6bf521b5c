//go:build unix

package main

import (
	"bufio"
	"crypto/rand"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

const copyEnv = "SHARDS_TEST_COPY" // makes the test binary the program

func TestMain(m *testing.M) {
	if os.Getenv(copyEnv) != "" {
		main()
		return
	}
	m.Run()
}

// startCopy runs the program until the test ends.
func startCopy(t *testing.T, args ...string) (_ *exec.Cmd, output io.Reader) {
	process := exec.Command(os.Args[0], args...)
	process.Env = append(os.Environ(), copyEnv+"=1")
	process.Stderr = t.Output()
	output, err := process.StdoutPipe()
	if err == nil {
		err = process.Start()
	}
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		process.Process.Kill()
		process.Wait()
	})
	return process, output
}

// startSingleCopy runs a cluster of one, and returns the URL of a counter.
func startSingleCopy(t *testing.T, dir string, args ...string) (_ *exec.Cmd, url string) {
	process, output := startCopy(t, append(args, "-name=a", "-dir", dir, "-listen=127.0.0.1:0", "-expect=1")...)
	line, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	return process, strings.TrimSpace(strings.TrimPrefix(line, "serves ")) + "/counts/k"
}

func send(client *http.Client, request *http.Request) (status int, body string, _ error) {
	response, err := client.Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	return response.StatusCode, strings.TrimSpace(string(text)), err
}

func call(client *http.Client, method, url string) (status int, body string, _ error) {
	request, err := http.NewRequest(method, url, nil)
	if err != nil {
		return 0, "", err
	}
	return send(client, request)
}

func TestAStopEndsTheStreamAndSavesTheCount(t *testing.T) {
	dir := t.TempDir()
	process, url := startSingleCopy(t, dir)
	events, err := http.Get(url + "/events")
	if err != nil {
		t.Fatal(err)
	}
	defer events.Body.Close()

	call(http.DefaultClient, http.MethodPost, url)
	counts := make([]byte, 4)
	if _, err := io.ReadFull(events.Body, counts); string(counts) != "0\n1\n" {
		t.Errorf("the events are %q: %v", counts, err)
	}

	process.Process.Signal(syscall.SIGTERM)
	if _, err := io.ReadAll(events.Body); err != nil || process.Wait() != nil {
		t.Fatalf("the stream has ended with %v, and the process with %v", err, process.ProcessState)
	}

	_, url = startSingleCopy(t, dir)
	if _, count, err := call(http.DefaultClient, http.MethodGet, url); count != "1" {
		t.Errorf("after the restart the count is %q: %v", count, err)
	}
}

func TestPlainHTTPCountsButNotForWebPages(t *testing.T) {
	_, url := startSingleCopy(t, t.TempDir())
	for name, change := range map[string]func(*http.Request){
		"another site": func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") },
		"another host": func(r *http.Request) { r.Host = "rebound.test" },
	} {
		request, _ := http.NewRequest(http.MethodPost, url, nil)
		change(request)
		if status, _, err := send(http.DefaultClient, request); status != http.StatusForbidden {
			t.Errorf("%s: status %d, %v", name, status, err)
		}
	}

	if status, _, err := call(http.DefaultClient, http.MethodPost, url+strings.Repeat("k", 1024)); status != 400 {
		t.Errorf("a long key: status %d, %v", status, err)
	}
	if _, count, err := call(http.DefaultClient, http.MethodPost, url); count != "1" {
		t.Errorf("the count is %q: %v", count, err)
	}
}

func TestWithASecretOnlyItsHoldersCount(t *testing.T) {
	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte(rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	_, url := startSingleCopy(t, t.TempDir(), "-secret-file", secretFile)

	stranger := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	if status, _, err := call(stranger, http.MethodPost, url); err == nil {
		t.Errorf("a client without the secret got status %d", status)
	}

	other := dialWith(must(raftstore.LoadSecret("shards", secretFile, nil)))
	defer other.CloseIdleConnections()
	if _, count, err := call(&http.Client{Transport: other}, http.MethodPost, url); count != "1" {
		t.Errorf("another copy got the count %q: %v", count, err)
	}
}
