package manifests

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestOnlyChangedFilesAreDecodedAgain(t *testing.T) {
	dir, count := t.TempDir(), 0
	in, err := NewInput("test", []string{dir}, Kinds{"Service": func(o Object) (clusterparts.Keyed, error) {
		count++
		return As[clusterparts.Service](o)
	}}, nil, io.Discard)

	if err != nil {
		t.Fatal(err)
	}

	in.KeepsFiles = true
	for i, step := range []struct {
		name, port               string
		decoded, objects, faults int
	}{
		{"a", "80", 1, 1, 0}, {"b", "80", 1, 2, 0}, {"b", "80", 0, 2, 0}, {"b", "81", 1, 2, 0},
		{"b", "-1", 1, 2, 2}, {"a", "81", 1, 2, 2}, {"b", "80", 1, 2, 0},
	} {
		text := "{apiVersion: v1, kind: Service, metadata: {name: " + step.name + "}, spec: {ports: [{port: " +
			step.port + "}]}}"
		if err := os.WriteFile(filepath.Join(dir, step.name+".yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		count = 0
		all, err := in.Read(t.Context(), false)
		if err != nil || count != step.decoded || len(all) != step.objects || in.Faults() != step.faults ||
			len(in.files) != step.objects {
			t.Errorf("step %d: %d decoded, %d objects, %d faults, %d files kept, %v; want %+v",
				i, count, len(all), in.Faults(), len(in.files), err, step)
		}
	}
}
