package container

import (
	"cmp"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// idsPerPod is how many users, and how many groups, a pod's user namespace has.
const idsPerPod = 1 << 16

// The default range lies above those of useradd, systemd's containers and SSSD, and below the IDs that some programs
// take for negative.
const (
	defaultFirstID = 0x7800_0000
	defaultIDCount = 2000 * idsPerPod
)

// IDRange is a range of the machine's user IDs, and of the same group IDs. The range must end below 2^32-1.
type IDRange struct {
	First uint32 // a multiple of 65,536; default 2,013,265,920
	Count uint32 // a multiple of 65,536, which is what one pod takes; default 131,072,000, for 2,000 pods
}

func (r IDRange) withDefaults() IDRange {
	return IDRange{First: cmp.Or(r.First, defaultFirstID), Count: cmp.Or(r.Count, defaultIDCount)}
}

func (r IDRange) validate(errs *validation.FieldErrors, path string) {
	r = r.withDefaults()
	if r.First%idsPerPod != 0 {
		errs.Addf(path+".First", "is %d; must be a multiple of %d", r.First, idsPerPod)
	}

	if r.Count%idsPerPod != 0 {
		errs.Addf(path+".Count", "is %d; must be a multiple of %d", r.Count, idsPerPod)
	} else if uint64(r.First)+uint64(r.Count) >= 1<<32 {
		errs.Addf(path+".Count", "is %d; the range must end below 4294967295", r.Count)
	}
}
