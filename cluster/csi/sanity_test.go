package csi_test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
)

// The other tests trust their driver to keep to the specification, and to ask no more of its client. .ci/nightly builds
// csi-sanity.
func TestDriverOfTheTestsPassesSanity(t *testing.T) {
	program := os.Getenv("CLUSTERPARTS_CSI_SANITY")
	if program == "" {
		t.Skip("CLUSTERPARTS_CSI_SANITY is not set")
	}

	a, dir := newArray(t), t.TempDir()
	a.expectsInvalidRequests = true

	socket, err := net.Listen("unix", filepath.Join(dir, "csi.sock"))
	if err != nil {
		t.Fatal(err)
	}

	server := a.newServer("n1")
	go server.Serve(socket)
	defer server.Stop()

	out, err := exec.CommandContext(t.Context(), program, "-ginkgo.no-color", "-csi.endpoint", socket.Addr().String(),
		"-csi.mountdir", filepath.Join(dir, "mount"), "-csi.stagingdir", filepath.Join(dir, "stage")).CombinedOutput()
	summary := regexp.MustCompile(`SUCCESS! -- [1-9]\d+ Passed.*`).Find(out)
	t.Logf("%s", summary)
	if err != nil || summary == nil {
		t.Errorf("%v\n%s", err, out)
	}
}
