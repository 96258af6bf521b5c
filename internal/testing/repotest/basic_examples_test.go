package repotest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// basicOutputs has what each program in examples/basic prints.
var basicOutputs = map[string]string{
	"raftstore":  "n1 added job 42\nn1 shut down\nn2 claimed job 42\nn3 reads running/42: send the invoice",
	"membership": "n1 found the cache n2\nn1 sees that n2 is gone",
	"scheduler": "shop/db-0 runs on n1\nshop/db-1 runs on n2\n" +
		"shop/db-2 is pending: 0/3 nodes: 2 a pod to keep away from by kubernetes.io/hostname, 1 too small in cpu",
	"service":   "hello from web-2",
	"dns":       "api.corp.test. is [10.0.0.7]\napi.corp.test. is [10.0.0.8]",
	"netpolicy": "web may connect to db: true\nbatch may connect to db: false",
}

func TestBasicExamplesRunInAnEmptyModule(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	root, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	// The workspace may select newer dependencies, so first put the main module's own into the module cache.
	t.Setenv("GOWORK", "off")
	runGoTool(t, "list", "-deps", "./examples/basic/...")
	t.Setenv("GOPROXY", "off")

	for part, want := range basicOutputs {
		t.Run(part, func(t *testing.T) {
			t.Chdir(t.TempDir())
			copyHere(t, filepath.Join(root, "examples/basic", part, "main.go"))

			// The project's requirements and checksums stand in for go mod tidy, which needs the network.
			copyHere(t, filepath.Join(root, "go.mod"))
			copyHere(t, filepath.Join(root, "go.sum"))
			runGoTool(t, "mod", "edit",
				"-module=example.com/app", "-require="+module+"@v0.0.0", "-replace="+module+"="+root)

			if got := runGoTool(t, "run", "."); got != want {
				t.Errorf("the example prints\n%s\nwant\n%s", got, want)
			}
		})
	}
}

// copyHere copies a file into the working directory.
func copyHere(t *testing.T, file string) {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(filepath.Base(file), data, 0o600); err != nil {
		t.Fatal(err)
	}
}
