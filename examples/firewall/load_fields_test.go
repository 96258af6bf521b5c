package main

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// Without its labels the pod would escape its policies, and every flow would be shown as allowed.
func TestMisspeltTemplateLabelsAreRefused(t *testing.T) {
	err := new(objects).addManifest(manifests.Object{APIVersion: "apps/v1", Kind: "Deployment",
		Data: []byte(`{"metadata":{"name":"w"},"spec":{"template":{"metadata":{"label":{"a":"b"}},"spec":{}}}}`)})
	if err == nil || !strings.Contains(err.Error(), "spec.template.metadata.label: unknown field") {
		t.Errorf("got %v", err)
	}
}
