package registry_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// listen returns the address of a load balancer that sends each request to the next node.
func (s *site) listen() string {
	var next atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		nodes := s.Nodes()
		s.members[nodes[int(next.Add(1))%len(nodes)].Name()].ServeHTTP(w, req)
	}))
	s.t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func runTool(t *testing.T, env []string, tool string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, tool, args...)
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestSkopeo(t *testing.T) {
	scale.Gate(t)
	need.Programs(t, "skopeo")

	s, p, in, out := newSite(t, 3, nil), newPicture(3<<20), t.TempDir(), t.TempDir()
	for name, data := range map[string][]byte{
		"manifest.json":                      p.manifest,
		digest.FromBytes(p.layer).Encoded():  p.layer,
		digest.FromBytes(p.config).Encoded(): p.config,
	} {
		check(os.WriteFile(filepath.Join(in, name), data, 0o600))
	}

	remote := "docker://" + s.listen() + "/app:1"
	skopeo := func(login, from, to string) (string, error) {
		return runTool(t, nil, "skopeo", "--insecure-policy", "copy", "--preserve-digests", "--src-tls-verify=false",
			"--dest-tls-verify=false",
			"--src-creds", login, "--dest-creds", login, from, to)
	}

	if text, err := skopeo("ci:wrong", "dir:"+in, remote); err == nil {
		t.Fatal("a wrong password has pushed:", text)
	}
	if text, err := skopeo("ci:secret", "dir:"+in, remote); err != nil {
		t.Fatal(err, text)
	}
	if text, err := skopeo("reader:other", remote, "dir:"+out); err != nil {
		t.Fatal(err, text)
	}

	must(os.Stat(filepath.Join(out, digest.FromBytes(p.layer).Encoded())))
	s.members["n2"].expectPull(app, p)
}

// TestConformance runs the suite of the OCI distribution specification, with its optional parts.
func TestConformance(t *testing.T) {
	suite := os.Getenv("CLUSTERPARTS_OCI_CONFORMANCE")
	if suite == "" {
		t.Skip("CLUSTERPARTS_OCI_CONFORMANCE does not name the suite's program")
	}

	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			text, err := runTool(t, []string{
				"OCI_REGISTRY=" + newSite(t, nodes, nil).listen(),
				"OCI_TLS=disabled",
				"OCI_USERNAME=ci",
				"OCI_PASSWORD=secret",
				"OCI_API_BLOBS_DIGEST_HEADER=true",
				"OCI_API_BLOBS_UPLOAD_CANCEL=true",
				"OCI_API_MANIFESTS_DIGEST_HEADER=true",
				"OCI_API_MANIFESTS_TAG_PARAM=true",
			}, suite)

			_, summary, hasPassed := strings.Cut(text, "OCI Conformance Result: Pass")
			if err != nil || !hasPassed {
				t.Fatal(err, text)
			}

			t.Log(summary)
		})
	}
}
