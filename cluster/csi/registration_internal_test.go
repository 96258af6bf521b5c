package csi

import "testing"

func FuzzPluginInfo(f *testing.F) {
	f.Add([]byte("\n\tCSIPlugin\x12\x01a\x1a\x02/a\"\x051.0.0"))
	f.Add([]byte("\x08\x01\x12\xff"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if info, err := decodePluginInfo(data); err == nil && info.check() == nil && info.name == "" {
			t.Errorf("%q is accepted as %+v", data, info)
		}
	})
}
