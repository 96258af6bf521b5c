package main

import (
	"strings"
	"testing"
)

func TestDiskThatCannotBeSavedGetsAdvice(t *testing.T) {
	if advice := adviseOnDisk(16 << 10); advice != "" {
		t.Errorf("16 GiB: %s", advice)
	}
	if advice := adviseOnDisk(32 << 10); !strings.Contains(advice, "containers.maxImageBytes: 112Gi") {
		t.Errorf("32 GiB: %q", advice)
	}
}
