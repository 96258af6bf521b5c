// Kubectl hands over to the real kubectl on PATH. envtest looks for kubectl only beside kube-apiserver.
package main

import (
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

func main() {
	path := findKubectl()
	if path == "" {
		fmt.Fprintln(os.Stderr, "apitest's kubectl only hands over to the real kubectl, and there is none on PATH; "+
			"install one, or set TEST_ASSET_KUBECTL")
		os.Exit(127)
	}

	err := syscall.Exec(path, append([]string{path}, os.Args[1:]...), os.Environ())
	fmt.Fprintf(os.Stderr, "apitest's kubectl: running %s: %v\n", path, err)
	os.Exit(126)
}

// findKubectl returns "" if there is none. Like os/exec, it runs nothing from a relative directory.
func findKubectl() string {
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		if !filepath.IsAbs(dir) {
			continue
		}
		if path, err := exec.LookPath(filepath.Join(dir, "kubectl")); err == nil && !isStandIn(path) {
			return path
		}
	}

	return ""
}

// isStandIn also recognizes other copies and versions of this program, which would hand back.
func isStandIn(path string) bool {
	info, err := buildinfo.ReadFile(path)
	return err == nil && strings.HasSuffix(info.Path, "/apitest/assets/kubectl")
}
