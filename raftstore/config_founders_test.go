package raftstore_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestInvalidFoundersAndRecoverFrom(t *testing.T) {
	for _, x := range []struct {
		cfg  raftstore.Config
		path string
	}{
		{raftstore.Config{Founders: []string{"a"}, BootstrapExpect: 1}, "Founders"},
		{raftstore.Config{Founders: strings.Split("abcdefghij", "")}, "Founders"},
		{raftstore.Config{Founders: []string{"a", "a"}}, "Founders[1]"},
		{raftstore.Config{Founders: []string{"b:7000"}}, "Founders[0]"},
		{raftstore.Config{RecoverFrom: "a"}, "RecoverFrom"},
		{raftstore.Config{RecoverFrom: "a@" + strings.Repeat("0", 32)}, "RecoverFrom"},
		{raftstore.Config{RecoverFrom: "@" + strings.Repeat("1", 32)}, "RecoverFrom"},
	} {
		x.cfg.Name, x.cfg.Dir = "a", t.TempDir()
		_, err := raftstore.Open(x.cfg)
		if !slices.Equal(fieldErrorPaths(err), []string{x.path}) {
			t.Errorf("%+v: %v", x.cfg, err)
		}
	}
}
