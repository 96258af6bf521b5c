package orchestrator

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/nodeapi"
)

func TestOnlyAServerOpensTheKubeletsPortUnasked(t *testing.T) {
	for _, c := range []struct {
		file           string
		server, worker nodeapi.Config
	}{
		{"{}", nodeapi.Config{Listen: ":10250", Optional: true}, nodeapi.Config{}},
		{`api: {listen: "10.0.0.1:6443"}`, nodeapi.Config{}, nodeapi.Config{}},
		{`nodeAPI: {listen: "off"}`, nodeapi.Config{}, nodeapi.Config{}},
		{`nodeAPI: {listen: ":10250"}`, nodeapi.Config{Listen: ":10250"}, nodeapi.Config{Listen: ":10250"}},
	} {
		s, err := decodeSettings([]byte(c.file), nil)
		if err != nil {
			t.Fatal(err)
		}

		s.setDefaults()
		if server, worker := s.nodeAPIConfig(false), s.nodeAPIConfig(true); server != c.server || worker != c.worker {
			t.Errorf("%s: a server has %+v, and a worker %+v", c.file, server, worker)
		}
	}

	_, err := decodeSettings([]byte(`nodeAPI: {listen: "10250"}`), nil)
	if err == nil || !strings.Contains(err.Error(), "nodeAPI.listen") {
		t.Error("a bare port gives", err)
	}
}
