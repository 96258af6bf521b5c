// Package loopdev has what it takes to keep an ext4 file system in a file: loop devices, and the tools of e2fsprogs.
// It needs Linux and root.
package loopdev
