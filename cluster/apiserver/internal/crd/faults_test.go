package crd

import (
	"encoding/json"
	"slices"
	"testing"

	"k8s.io/kube-openapi/pkg/validation/spec"
)

func TestFailedAlternativesDoNotEndValidation(t *testing.T) {
	var s spec.Schema
	err := json.Unmarshal(
		[]byte(`{"items":{"anyOf":[{"properties":{"n":{"enum":["a"]}}},{"properties":{"n":{"enum":["b"]}}}]}}`), &s,
	)
	if err != nil {
		t.Fatal(err)
	}

	items := slices.Repeat([]any{map[string]any{"n": "b"}}, 2*maxFaults)
	if errs := validateValue(&s, nil, items); len(errs) > 0 {
		t.Errorf("valid items: %v", errs)
	}

	if len(validateValue(&s, nil, append(items, map[string]any{"n": "c"}))) == 0 {
		t.Error("an invalid last item was accepted")
	}
}
