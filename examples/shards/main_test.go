package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/raftstore"
)

// startSingleCopy runs a cluster of one until the test ends. It returns the copy's URL once the copy has all shards.
func startSingleCopy(t *testing.T, secretFile string) (url string) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)

	cfg := raftstore.Config{Name: "A_1", Dir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 1}
	output, out := io.Pipe()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		defer out.Close()
		if err := runCopy(ctx, options{store: cfg, secretFile: secretFile}, out); err != nil {
			t.Errorf("the copy ended with %v", err)
		}
	})

	lines := bufio.NewScanner(output)
	for taken := 0; taken < shardCount; {
		if !lines.Scan() {
			t.Fatalf("the copy took %d shards", taken)
		}
		if rest, ok := strings.CutPrefix(lines.Text(), "serves "); ok {
			url = rest
		} else if strings.HasPrefix(lines.Text(), "takes shard") {
			taken++
		}
	}

	running.Go(func() { io.Copy(io.Discard, output) })
	return url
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

func TestPlainHTTPCountsButNotForWebPages(t *testing.T) {
	url := startSingleCopy(t, "") + "/counts/k"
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

	if _, count, err := call(http.DefaultClient, http.MethodPost, url); count != "1" {
		t.Errorf("the count is %q: %v", count, err)
	}
}

func TestWithASecretOnlyItsHoldersCount(t *testing.T) {
	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte(rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	url := startSingleCopy(t, secretFile) + "/counts/k"

	stranger := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	if status, _, err := call(stranger, http.MethodPost, url); err == nil {
		t.Errorf("a client without the secret got status %d", status)
	}

	other, err := listenHTTP(t.Context(), loopback.Localhost(), 0, secretFile)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	defer other.transport.CloseIdleConnections()

	if _, count, err := call(&http.Client{Transport: other.transport}, http.MethodPost, url); count != "1" {
		t.Errorf("another copy got the count %q: %v", count, err)
	}
}

func TestOpenPortNamesTheFlags(t *testing.T) {
	cfg := raftstore.Config{Name: "a", Dir: t.TempDir(), Listen: "192.0.2.1:7001"}
	if _, err := openStore(cfg, ""); err == nil || !strings.Contains(err.Error(), "-insecure") {
		t.Errorf("openStore returned %v", err)
	}
}
