package buildversion

import (
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
)

func TestMainVersion(t *testing.T) {
	for recorded, want := range map[string]string{
		"v0.4.0":                             "v0.4.0",
		"v0.0.0-20261230022324-bda6cc2a0f73": "v0.0.0-20261230022324-bda6cc2a0f73",
		"(devel)":                            "devel",
		"":                                   "devel",
	} {
		got := mainVersion(&debug.BuildInfo{Main: debug.Module{Version: recorded}})
		if got != want {
			t.Errorf("the recorded version %q gives %q, want %q", recorded, got, want)
		}
	}

	if got := mainVersion(nil); got != "devel" {
		t.Errorf("a program without build information has the version %q", got)
	}
}

func TestStringNamesGoAndThePlatform(t *testing.T) {
	want := " (" + runtime.Version() + ", " + runtime.GOOS + "/" + runtime.GOARCH + ")"
	if got := String(); !strings.HasSuffix(got, want) {
		t.Errorf("%q does not end with %q", got, want)
	}
}
