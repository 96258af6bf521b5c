package filecall

import (
	"encoding/json"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

func FuzzRecordsArriveUnchanged(f *testing.F) {
	f.Add("\xff\n", int64(1)<<50, uint8(0))
	f.Add(`{"attributes":[[],null]}`+"\n", int64(-1), uint8(200))

	f.Fuzz(func(t *testing.T, text string, seconds int64, cut uint8) {
		var got []session.FileInfo
		keep := func(r *record, _ int) error {
			got = append(got, r.fileInfo())
			return nil
		}
		(&recordWriter{each: keep}).Write([]byte(text)) // as a compromised node might

		text = text[:min(len(text), 4096)]
		want := session.FileInfo{Name: text, Modified: time.Unix(seconds, 1), Attributes: map[string]string{text: text}}
		line, _ := json.Marshal(recordOf(want))

		got = nil
		w := &recordWriter{each: keep}
		for part := range slices.Chunk(slices.Repeat(append(line, '\n'), 2), int(cut)+1) {
			w.Write(part)
		}

		if !reflect.DeepEqual(got, []session.FileInfo{want, want}) {
			t.Errorf("got %+v; want %+v twice", got, want)
		}
	})
}

func TestA32BitNodeCanDecodeTheDepthForAllLevels(t *testing.T) {
	data, err := json.Marshal(Call{Method: ReadDir, Options: session.FileOptions{Depth: math.MaxInt}})
	if err != nil {
		t.Fatal(err)
	}

	var decoded struct{ Options struct{ Depth int32 } }
	if err := json.Unmarshal(data, &decoded); err != nil || decoded.Options.Depth != math.MaxInt32 {
		t.Errorf("%s gives the depth %d: %v", data, decoded.Options.Depth, err)
	}
}
