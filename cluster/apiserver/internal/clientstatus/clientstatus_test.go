package clientstatus_test

import (
	"encoding/json"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/clientstatus"
)

func TestOverlay(t *testing.T) {
	const (
		cluster = `{"conditions":[{"status":"False","type":"Ready"}],"replicas":1}`
		written = `{"conditions":[{"status":"True","type":"Ready"},{"type":"Failed"},{"type":"Mine"}],"replicas":7}`
	)

	for _, c := range []struct {
		name, cluster, written string
		isCurrent              bool
		want                   string
	}{
		{"nothing written", cluster, `null`, true, cluster},
		{"current", cluster, written, true, written},
		{"outdated", cluster, written, false, `{"conditions":[{"status":"False","type":"Ready"},{"type":"Mine"}],"replicas":1}`},
		{"outdated, without conditions", `{"replicas":1}`, `{"replicas":7}`, false, `{"replicas":1}`},
		{"the cluster has no status", `null`, `{"conditions":[{"type":"Mine"}]}`, false, `{"conditions":[{"type":"Mine"}]}`},
	} {
		t.Run(c.name, func(t *testing.T) {
			var status map[string]any
			if err := json.Unmarshal([]byte(c.cluster), &status); err != nil {
				t.Fatal(err)
			}

			var ofClient *map[string]any
			if err := json.Unmarshal([]byte(c.written), &ofClient); err != nil {
				t.Fatal(err)
			}

			clientstatus.Untyped("Failed").Overlay(&status, ofClient, c.isCurrent)

			if got, _ := json.Marshal(status); string(got) != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
