package keeper

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// readRing returns the output from an offset, and the stream of each byte.
func readRing(r ring, from int64) (data, kinds []byte, err error) {
	for from < r.Written {
		encoded, count, err := r.read(from, r.Written)
		if err != nil {
			return nil, nil, err
		}

		for frames := (frameReader{source: bytes.NewReader(encoded)}); frames.next(); {
			data = append(data, frames.data...)
			kinds = append(kinds, bytes.Repeat([]byte{byte(frames.kind)}, len(frames.data))...)
		}
		from += count
	}

	return data, kinds, nil
}

// Each byte of writes is one: its lowest bit is the stream, and the others are the length.
func FuzzRingKeepsTheLatestOutput(f *testing.F) {
	f.Add(uint8(99), bytes.Repeat([]byte{2, 3}, 150))
	f.Add(uint8(36), []byte{255, 6, 41, 0, 34, 3, 200, 19})
	f.Add(uint8(0), []byte{9, 4})

	f.Fuzz(func(t *testing.T, size uint8, writes []byte) {
		r, err := createRing(filepath.Join(t.TempDir(), "ring"), int64(size)+1)
		if err != nil {
			t.Fatal(err)
		}

		var data, kinds []byte
		for _, write := range writes[:min(len(writes), 300)] {
			for range write / 2 {
				data, kinds = append(data, byte(len(data)%251)), append(kinds, write%2)
			}
			r.write(frameKind(write%2), data[r.Written:])

			if r.Written != int64(len(data)) || r.Dropped != max(r.Written-r.Size, 0) || loadRing(r.path) != r {
				t.Fatalf("after %d bytes it is %+v, and its file %+v", len(data), r, loadRing(r.path))
			}

			for _, from := range []int64{r.Dropped, (r.Dropped + r.Written) / 2} {
				gotData, gotKinds, err := readRing(r, from)
				if err != nil || !bytes.Equal(gotData, data[from:]) || !bytes.Equal(gotKinds, kinds[from:]) {
					t.Fatalf("from %d it has %v on %v, %v", from, gotData, gotKinds, err)
				}
			}
		}

		if file, _ := os.ReadFile(r.path); int64(len(file)) > ringHeaderSize+r.Size*9/8+1 {
			t.Errorf("%d places take %d bytes", r.Size, len(file))
		}
	})
}

func TestTrimmedRingKeepsItsLatestOutput(t *testing.T) {
	r, err := createRing(filepath.Join(t.TempDir(), "ring"), 101)
	if err != nil {
		t.Fatal(err)
	}

	var data, kinds []byte
	for i := range 300 {
		for range 1 + i%23 {
			data, kinds = append(data, byte(1+len(data)%251)), append(kinds, byte(min(i%3, 1)))
		}
		r.write(frameKind(min(i%3, 1)), data[r.Written:])

		keep := int64(i * 7 % 110)
		want := max(r.Dropped, r.Written-keep)
		r.trim(keep)

		gotData, gotKinds, err := readRing(loadRing(r.path), want)
		isIntact := bytes.Equal(gotData, data[want:]) && bytes.Equal(gotKinds, kinds[want:])
		if err != nil || r.Dropped != want || !isIntact {
			t.Fatalf("%+v has %v on %v, %v", r, gotData, gotKinds, err)
		}
	}
}

func FuzzDamagedRing(f *testing.F) {
	f.Add(append(ringHeader{Size: 4, Origin: 1, Dropped: 3, Written: 7}.encode(), "\x05abcd"...))
	f.Add(ringHeader{Size: maxRingSize, Written: maxRingSize}.encode())
	f.Add(ringHeader{Written: 1}.encode())

	f.Fuzz(func(t *testing.T, file []byte) {
		path := filepath.Join(t.TempDir(), "ring")
		if err := os.WriteFile(path, file, 0o600); err != nil {
			t.Fatal(err)
		}

		r := loadRing(path)
		if data, _, err := readRing(r, r.Dropped); err == nil && int64(len(data)) != r.Written-r.Dropped {
			t.Errorf("%+v has %d bytes", r, len(data))
		}

		for frames := (frameReader{source: bytes.NewReader(file)}); frames.next(); {
			if len(frames.data) > len(file)-frameHeaderSize {
				t.Errorf("%d bytes have a frame of %d", len(file), len(frames.data))
			}
		}
	})
}

func TestRingCountsWhatItCannotStore(t *testing.T) {
	r, err := createRing(filepath.Join(t.TempDir(), "ring"), 100)
	if err != nil {
		t.Fatal(err)
	}

	r.write(frameStdout, []byte("old"))
	os.Rename(r.path, r.path+".away")
	r.write(frameStdout, []byte("lost"))
	os.Rename(r.path+".away", r.path)
	r.write(frameStderr, []byte("new"))

	if data, _, err := readRing(r, r.Dropped); r.Dropped != 7 || string(data) != "new" {
		t.Errorf("%+v has %q, %v", r, data, err)
	}
}
