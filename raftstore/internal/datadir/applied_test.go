package datadir

import "testing"

func TestDamagedAppliedRecordSaysNothing(t *testing.T) {
	for at := range appliedSize {
		file := appliedRecord{node: NewNodeID("a"), index: 7, term: 3}.encodeFile()
		if got := decodeApplied(file[:at]); got != (appliedRecord{}) {
			t.Errorf("cut at %d: %+v", at, got)
		}

		file[at] ^= 1
		if got := decodeApplied(file); got != (appliedRecord{}) {
			t.Errorf("changed at %d: %+v", at, got)
		}
	}
}

func FuzzApplied(f *testing.F) {
	f.Add(appliedRecord{node: "a#0123456789abcdef", index: 7, term: 3, sealedIn: "2.wal"}.encodeFile())
	f.Fuzz(func(t *testing.T, file []byte) {
		record := decodeApplied(file)
		if again := decodeApplied(record.encodeFile()); again != record {
			t.Errorf("%+v has become %+v", record, again)
		}
	})
}
