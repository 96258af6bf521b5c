package zones_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/netpolicy/zones"
)

func TestPastedTextIsNamed(t *testing.T) {
	for text, want := range map[string]string{
		"```\nzone trust members\nlan 1 eth0":           "line 1: a Markdown code fence",
		"zone trust members\nlan 1 eth0\u200b":          "line 2: a zero-width character",
		"zone trust members\nlan\u00a01\teth0 # \u200b": "<nil>",
	} {
		if _, err := zones.Parse(text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q gives %v; want %s", text, err, want)
		}
	}
}
