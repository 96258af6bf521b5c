package apiserver_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The large libraries of Kubernetes register themselves all over a process, and can end it.
func TestHeavyLibrariesStayInTheirPackages(t *testing.T) {
	scale.Gate(t)

	for pkg, forbidden := range map[string][]string{
		".":          {"k8s.io/apiserver/", "k8s.io/client-go/rest", "github.com/google/cel-go/"},
		"./apitest":  {"k8s.io/apiserver/", "k8s.io/client-go/kubernetes", "github.com/google/cel-go/"},
		"./podtoken": {"k8s.io/api/"},
	} {
		deps, err := exec.CommandContext(t.Context(), "go", "list", "-deps", pkg).Output()
		if err != nil {
			t.Fatal(err)
		}
		for _, prefix := range forbidden {
			if strings.Contains(string(deps), "\n"+prefix) {
				t.Errorf("%s links %s", pkg, prefix)
			}
		}
	}
}
