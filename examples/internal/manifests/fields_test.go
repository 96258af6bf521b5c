package manifests

import (
	"errors"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestUnknownFieldsAreRefusedOrNamed(t *testing.T) {
	for _, c := range []struct{ version, kind, fields, path string }{
		{"apps/v1", "Deployment", `"spec":{"replica":3,"strategy":{"type":"Recreate"}},"status":{"later":1}`, "spec.replica"},
		{"apps/v1", "DaemonSet", `"spec":{"replicas":3}`, "spec.replicas"},
		{"batch/v1", "CronJob", `"spec":{"jobTemplate":{"spec":{"Template":{}}}}`, "spec.jobTemplate.spec.Template"},
		{"v1", "ResourceQuota", `"hard":{}`, "hard"},
		{"storage.k8s.io/v1", "CSINode", `"spec":{"drivers":[{"name":"a"},{"count":1}]}`, "spec.drivers[1].count"},
	} {
		o := Object{APIVersion: c.version, Kind: c.kind, Data: []byte("{" + c.fields + "}")}
		var fault *clusterparts.FieldError
		if _, err := o.CheckFields(); !errors.As(err, &fault) || fault.Path != c.path {
			t.Errorf("a new %s: %v, want a fault at %s", c.kind, err, c.path)
		}
		o.Data = []byte(`{"metadata":{"uid":"1"},` + c.fields + "}")
		if ignored, err := o.CheckFields(); err != nil || !slices.Equal(ignored, []string{c.path}) {
			t.Errorf("a stored %s: %q, %v; want %s", c.kind, ignored, err, c.path)
		}
	}
}
