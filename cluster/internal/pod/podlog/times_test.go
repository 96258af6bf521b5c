package podlog

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// writeAt appends a text as if that were done so many seconds into 1970.
func writeAt(t *testing.T, log *Handle, second int, text string) {
	out, err := log.OpenFile()
	if err != nil {
		t.Fatal(err)
	}
	out.WriteString(text)
	out.Close()
	if err := os.Chtimes(out.Name(), time.Time{}, time.Unix(int64(second), 0)); err != nil {
		t.Fatal(err)
	}
}

func TestLinesKeepTheirTimesAcrossRotations(t *testing.T) {
	log := openTestLog(t, 8<<10, 3)
	for second := range 500 { // more marks than their file holds
		writeAt(t, log, second, fmt.Sprintf("%d %1000s", second, "it ends"))
		if err := log.Rotate(); err != nil {
			t.Fatal(err)
		}
		writeAt(t, log, second, "later\n")
		if second < 499 {
			log.Rotate()
		}
	}

	lines := strings.Split(strings.TrimSuffix(readLog(t, log, Query{Timestamps: true}), "\n"), "\n")
	for i, line := range lines {
		second := 500 - len(lines) + i
		want := fmt.Sprintf("1970-01-01T00:%02d:%02d.000000000Z %d ", second/60, second%60, second)
		if !strings.HasPrefix(line, want) || len(lines) < 15 {
			t.Errorf("line %d of %d is %.40q; want %q", i, len(lines), line, want)
		}
	}
}

func TestMarksOfShortLinesStayFew(t *testing.T) {
	log := openTestLog(t, 4<<10, 3)
	for second := range 500 {
		writeAt(t, log, second, "\n")
		log.Rotate()
	}

	if info, err := os.Stat(filepath.Join(log.dir, timesFile)); err != nil || info.Size() > 1<<10+markBytes {
		t.Errorf("the marks: %v, %v", info, err)
	}

	for offset := range int64(500) {
		if second := log.markOf(offset).nanoseconds / 1e9; second < offset || offset >= 490 && second > offset+1 {
			t.Errorf("the line of second %d has the time %d", offset, second)
		}
	}
}
