//go:build unix

package access

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"
	"syscall"
)

// changing is held across I/O, since pods that start together read and write the same list.
var changing sync.Mutex

func owners(info fs.FileInfo) User {
	stat := info.Sys().(*syscall.Stat_t)
	return User{stat.Uid, stat.Gid}
}

// Close lets only a directory's owner in, and these users pass through. They are not shut out in between.
func Close(dir string, users ...User) error {
	changing.Lock()
	defer changing.Unlock()

	info, err := os.Stat(dir)
	if err != nil {
		return err
	}

	list := listOfMode(0o700)
	for _, user := range users {
		list = list.with(entry{tagUser, mayPass, user.UID}).with(entry{tagMask, mayPass, noID})
	}

	if writeList(dir, list) == nil {
		return nil
	}
	return admitByMode(dir, info, 0o700, users...)
}

// Admit lets a further user pass through a directory that Close or MakeClosed has closed.
func Admit(dir string, user User) error {
	changing.Lock()
	defer changing.Unlock()

	info, err := os.Stat(dir)
	if err != nil || info.Mode()&0o001 != 0 || owners(info).UID == user.UID {
		return err
	}

	list := readList(dir, info.Mode()).with(entry{tagUser, mayPass, user.UID})
	if writeList(dir, list.with(entry{tagMask, groupBits(info.Mode()) | mayPass, noID})) == nil {
		return nil
	}
	return admitByMode(dir, info, info.Mode().Perm(), user)
}

// admitByMode is for a file system without access control lists. The directory's group serves the first user. If
// another group needs it too, all may pass.
func admitByMode(dir string, info fs.FileInfo, mode fs.FileMode, users ...User) error {
	group := owners(info).GID
	for _, user := range users {
		if mode&0o010 == 0 && os.Chown(dir, -1, int(user.GID)) == nil {
			group = user.GID
		}

		mode |= 0o010
		if group != user.GID {
			mode |= 0o001
		}
	}

	return os.Chmod(dir, info.Mode()&^fs.ModePerm|mode)
}

// CloseEntry takes the permissions of other users from a directory, and leaves the rest of its mode. The given users
// get those that the mode has for the group. Without access control lists, a directory that they need so stays open.
func CloseEntry(dir string, users ...User) error {
	changing.Lock()
	defer changing.Unlock()

	info, err := os.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) { // its claim is being deleted
		return nil
	} else if err != nil || !info.IsDir() {
		return err
	}

	mode := info.Mode() &^ 0o007
	users = slices.DeleteFunc(slices.Clone(users), func(user User) bool { return user.UID == owners(info).UID })
	if mode&0o010 != 0 && (mode != info.Mode() || len(users) > 0) {
		list := readList(dir, mode).with(entry{tagMask, groupBits(mode), noID}).with(entry{tagOther, 0, noID})
		for _, user := range users {
			list = list.with(entry{tagUser, mayAll, user.UID})
		}

		// Unrelated pods may have one primary group. The group of a directory with this bit is an FSGroup.
		if mode&fs.ModeSetgid == 0 {
			list = list.with(entry{tagGroup, 0, noID})
		}

		if writeList(dir, list) == nil {
			return nil
		}
		if slices.ContainsFunc(users, func(user User) bool { return user.GID != owners(info).GID }) {
			mode = info.Mode() | 0o005
		}
	}

	if mode == info.Mode() {
		return nil
	}
	return os.Chmod(dir, mode)
}

// entry is one of a POSIX access control list, with Linux's numbers.
type entry struct {
	Tag, Permissions uint16
	ID               uint32
}

const (
	tagOwner = 0x01
	tagUser  = 0x02
	tagGroup = 0x04
	tagMask  = 0x10 // limits all but the owner and the others; the mode shows it in place of the group's bits
	tagOther = 0x20

	mayPass = 0o1
	mayAll  = 0o7
	noID    = ^uint32(0)
)

// controlList is sorted by tag and ID.
type controlList []entry

func groupBits(mode fs.FileMode) uint16 { return uint16(mode>>3) & mayAll }

func listOfMode(mode fs.FileMode) controlList {
	return controlList{
		{tagOwner, uint16(mode>>6) & mayAll, noID},
		{tagGroup, groupBits(mode), noID},
		{tagOther, uint16(mode) & mayAll, noID},
	}
}

// with adds an entry, or replaces that with its tag and ID.
func (l controlList) with(e entry) controlList {
	i := slices.IndexFunc(l, func(old entry) bool { return old.Tag > e.Tag || old.Tag == e.Tag && old.ID >= e.ID })
	if l[i].Tag == e.Tag && l[i].ID == e.ID { // there is an i, since tagOther comes last
		return slices.Replace(l, i, i+1, e)
	}
	return slices.Insert(l, i, e)
}
