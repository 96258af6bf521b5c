package nfsoptions

import (
	"reflect"
	"strings"
	"testing"
)

func TestUsualOptions(t *testing.T) {
	got, err := Parse([]string{"hard", "nfsvers=4.1", "rsize=1048576, timeo=600,noresvport", "_netdev", "ro", "noexec"})
	want := Options{
		Client:   []Option{{"hard", ""}, {"rsize", "1048576"}, {"timeo", "600"}, {"noresvport", ""}},
		Version:  "4.1",
		ReadOnly: true,
		NoExec:   true,
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestOtherOptionsAreRefusedByName(t *testing.T) {
	for _, option := range []string{
		"bind", "remount", "suid", "dev", "sharecache", "addr=192.0.2.1", "source=x:/", "-o", "vers=2", "hard=1",
		"timeo", "timeo=1 2", "sec=\x00",
	} {
		_, err := Parse([]string{"hard," + option})
		if name, _, _ := strings.Cut(option, "="); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%q: got %v", option, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("hard,vers=3,timeo=5")
	f.Fuzz(func(t *testing.T, text string) {
		o, _ := Parse([]string{text})
		for _, option := range o.Client {
			if strings.ContainsAny(option.Name+option.Value, ",= \x00") || strings.Contains(option.Name, "addr") {
				t.Errorf("%q gives the option %q", text, option)
			}
		}
	})
}
