package raftstore

import "testing"

func FuzzUpgradeResponse(f *testing.F) {
	f.Add(upgradeBlocker{name: "n1", isOld: true}.encode())
	f.Fuzz(func(t *testing.T, response []byte) {
		first := decodeUpgradeBlocker(response)
		if second := decodeUpgradeBlocker(first.encode()); second != first {
			t.Errorf("%+v became %+v", first, second)
		}
	})
}
