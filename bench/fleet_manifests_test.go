package main

import (
	"encoding/json"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestChartTemplateHasItsStatedWeight(t *testing.T) {
	app := chartApp{name: "app100", purpose: "fill", registry: trustedRegistry}
	var template corev1.PodTemplateSpec

	decoder := json.NewDecoder(strings.NewReader(app.template()))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&template); err != nil {
		t.Fatal(err)
	}

	spec, size := template.Spec, len(app.template())
	if len(spec.Containers) != 2 || len(spec.Containers[0].Env)+len(spec.Containers[1].Env) != 15 ||
		len(spec.Volumes) != 3 || size < 3000 || size > 3300 {
		t.Errorf("the template has %d bytes: %s", size, app.template())
	}

	app.bytes = 30 << 10
	if size := len(app.template()); size < app.bytes || size > app.bytes+200 || !json.Valid([]byte(app.deployment())) {
		t.Errorf("the large template has %d bytes, or is not valid", size)
	}

	for _, m := range namespaceManifests("team0") {
		if !json.Valid([]byte(m.body)) {
			t.Errorf("the object for %s is not valid: %s", m.path, m.body)
		}
	}
}
