package raftstore_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestInvalidOpenOptions(t *testing.T) {
	for _, x := range []struct {
		options raftstore.OpenOptions
		expect  int
		path    string
	}{
		{raftstore.OpenOptions{Founders: []string{"a"}}, 1, "Founders"},
		{raftstore.OpenOptions{Founders: strings.Split("abcdefghij", "")}, 0, "Founders"},
		{raftstore.OpenOptions{Founders: []string{"a", "a"}}, 0, "Founders[1]"},
		{raftstore.OpenOptions{Founders: []string{"b:7000"}}, 0, "Founders[0]"},
		{raftstore.OpenOptions{RecoverFrom: "a"}, 0, "RecoverFrom"},
		{raftstore.OpenOptions{RecoverFrom: "a@" + strings.Repeat("0", 32)}, 0, "RecoverFrom"},
		{raftstore.OpenOptions{RecoverFrom: "@" + strings.Repeat("1", 32)}, 0, "RecoverFrom"},
	} {
		cfg := raftstore.Config{Name: "a", Dir: t.TempDir(), BootstrapExpect: x.expect}
		_, err := raftstore.OpenWith(cfg, x.options)
		if !slices.Equal(fieldErrorPaths(err), []string{x.path}) {
			t.Errorf("%+v: %v", x.options, err)
		}

		cfg.Founders, cfg.RecoverFrom = x.options.Founders, x.options.RecoverFrom
		_, err = raftstore.Open(cfg)
		if !slices.Equal(fieldErrorPaths(err), []string{x.path}) {
			t.Errorf("%+v in the Config: %v", x.options, err)
		}
	}
}

func TestOpenWithPassesItsOptionsOn(t *testing.T) {
	opts := raftstore.OpenOptions{
		Founders:     []string{"a"},
		RecoverFrom:  "b@" + strings.Repeat("1", 32),
		CheckClients: func(context.Context, *raftstore.Store) error { return nil },
	}
	store, err := raftstore.OpenWith(raftstore.Config{Name: "a", Dir: t.TempDir()}, opts)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	// The store's Config has all three now, so each is given twice.
	_, err = raftstore.OpenWith(store.EffectiveConfig(), opts)
	if !slices.Equal(fieldErrorPaths(err), []string{"CheckClients", "Founders", "RecoverFrom"}) {
		t.Error(err)
	}
}
