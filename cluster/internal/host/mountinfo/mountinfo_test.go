package mountinfo

import (
	"slices"
	"strings"
	"testing"
)

const sample = `1 0 8:1 /a\040b /c\134040\012 rw shared:1 - ext4 /dev/my\040disk rw
2 1 0:2 / /no` + "\u00a0" + `break rw master:1 - tmpfs  rw
3 1 0:3 / /shared:1 rw - tmpfs - rw
x 1 0:4 / /bad rw - tmpfs tmpfs rw
5 1 0:5 / /short
`

func TestParse(t *testing.T) {
	want := []Mount{
		{ID: 1, Device: "8:1", Root: "/a b", Point: "/c\\040\n", Type: "ext4", Source: "/dev/my disk", IsShared: true},
		{ID: 2, Device: "0:2", Root: "/", Point: "/no\u00a0break", Type: "tmpfs", HasMaster: true},
		{ID: 3, Device: "0:3", Root: "/", Point: "/shared:1", Type: "tmpfs", Source: "-"},
	}
	for i := range want {
		want[i].options = "rw"
	}

	if got := Parse(sample); !slices.Equal(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestOption(t *testing.T) {
	m := Parse(`1 0 0:1 / / rw - overlay overlay rw,lowerdir=a\054upperdir=b,upperdir=/c\134\054d=e`)[0]
	for name, want := range map[string]string{"upperdir": `/c\,d=e`, "upper": "", "rw": ""} {
		if got := m.Option(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		if mounts := Parse(text); len(mounts) > strings.Count(text, " - ") {
			t.Errorf("too many mounts: %+v", mounts)
		}
	})
}
