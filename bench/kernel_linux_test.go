package main

import (
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// Each contender's data plane forwards and denies connections, which the measurements verify themselves, and yields a
// positive figure.
func TestKernelRows(t *testing.T) {
	nstest.Require(t)
	for name, side := range map[string]measureFunc{
		"netpolicy, ours": policyChange(openEnforcer), "netpolicy, baseline": policyChange(openChainFirewall),
	} {
		t.Run(name, func(t *testing.T) {
			if f, err := side(t.Context()); err != nil || f <= 0 {
				t.Errorf("%v, %v", f, err)
			}
		})
	}

	t.Run("service, changes", func(t *testing.T) {
		d, err := runOurProxy(services)(t.Context())
		if err != nil || d.FullMS <= 0 || d.ChangeMS <= 0 || d.ChangesMS <= 0 {
			t.Errorf("%+v, %v", d, err)
		}
	})

	t.Run("service, pods", func(t *testing.T) {
		pod, stop, err := newNodeWithPods(t.Context(), 10)
		if err != nil {
			t.Fatal(err)
		}
		_, err = serviceClient(pod, 10).timeConnects(10)
		if err := errors.Join(err, stop()); err != nil {
			t.Error(err)
		}
	})

	for name, both := range map[string]measurePairFunc{
		"service connect": serviceConnectStraight,
	} {
		t.Run(name, func(t *testing.T) {
			if o, p, err := both(t.Context()); err != nil || o <= 0 || p <= 0 {
				t.Errorf("%v, %v, %v", o, p, err)
			}
		})
	}
}
