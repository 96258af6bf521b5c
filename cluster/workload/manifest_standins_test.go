package workload

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

func TestStandInsNeedTheLabel(t *testing.T) {
	read := func(labels clusterparts.Labels, name string) (Set, error) {
		return FromManifest(fmt.Appendf(nil, `{"apiVersion": "batch/v1", "kind": "Job",
			"metadata": {"name": "a", "labels": %s}, "spec": {"template": {"spec": {"restartPolicy": "Never",
			"containers": [{"name": "a"}], "volumes": [{"name": "v", "secret": {"secretName": %q}}]}}}}`,
			encodeTree(labels), name))
	}
	marked := clusterparts.Labels{schema.LabelStandIns: schema.StandInsValue}

	for _, name := range []string{"../other/key", "My_Secret", " ", strings.Repeat("x", 300)} {
		stored, err := read(nil, name)
		if err != nil || len(stored.nearMisses()) == 0 || len(stored.Pod.Volumes) > 0 {
			t.Fatalf("%q without the label: %+v, %v; want the first reading and a fault", name, stored.Pod, err)
		}

		s, err := read(marked, name)
		if err != nil || len(s.nearMisses()) > 0 {
			t.Fatalf("%q: %v, %v", name, err, s.nearMisses())
		}
		if got := s.Pod.Volumes[0].Files[0].Secret; manifest.DNSLabel(got) != "" {
			t.Errorf("%q became %q", name, got)
		}
		if s.writtenHash() != stored.writtenHash() || !bytes.Contains(s.Manifest, []byte(name)) {
			t.Errorf("%q: the template is not as written: %s", name, s.Manifest)
		}
	}

	if marked.Validate() == nil {
		t.Error("the label is valid, so an earlier leader would run the pods without their volumes")
	}

	namespace, name, _ := strings.Cut(schema.NoClaim(), "/")
	if (Claim{Namespace: namespace, Name: name}).Validate() == nil {
		t.Error("a claim can have the volumes that are reserved for none")
	}
}

func TestVolumesThatCannotWorkBecomeUnknownKinds(t *testing.T) {
	const item = `{"items": [{"path": "a", "resourceFieldRef": {"containerName": "b", "resource": "limits.cpu"}}]}`
	marked := clusterparts.Labels{schema.LabelStandIns: schema.StandInsValue}

	for source, want := range map[string]string{
		`"hostPath": {"path": "data"}`:                              "hostPath with a relative path",
		`"downwardAPI": ` + item:                                    "downwardAPI with an unknown container",
		`"projected": {"sources": [{"downwardAPI": ` + item + `}]}`: "projected with an unknown container",
	} {
		s, err := FromManifest(fmt.Appendf(nil, `{"apiVersion": "batch/v1", "kind": "Job",
			"metadata": {"name": "a", "labels": %s}, "spec": {"template": {"spec": {"restartPolicy": "Never",
			"containers": [{"name": "a"}], "volumes": [{"name": "v", %s}]}}}}`, encodeTree(marked), source))
		if err != nil || len(s.Pod.Volumes) != 1 || s.Pod.Volumes[0].Other != want {
			t.Errorf("%s: %+v, %v; want %q", source, s.Pod.Volumes, err, want)
		}
	}
}
