// Package platform knows how Linux, macOS, the BSDs and Windows differ in their sockets and files, so that portable
// code does not have to.
//
//   - Errors. On Windows, Go invents the values of syscall.ECONNREFUSED and its like, and no call of the system returns
//     them. Portable code therefore asks for an error's class, as with [IsConnRefused]. A class also has the POSIX
//     errors on every system, since in-memory networks and disks return those. internal/testing/repotest rejects bare
//     comparisons.
//   - Open files. Windows neither removes, renames nor replaces a file that a program has open in the usual way, as
//     backup tools and virus scanners do. [Rename], [Remove] and [OpenPrivate] wait a moment for such a program. A
//     caller that can put its work off tests for [IsFileInUse].
//   - Durability. Unix makes a new name durable by a sync of its directory, Windows by a flag of the rename. [Rename]
//     followed by [SyncDir] is right on both.
//   - Privacy. Windows ignores modes such as 0600. [OpenPrivate] and [MkdirPrivate] set an access control list there.
//   - Locks: [LockFile].
//   - Datagrams. Unix truncates one that exceeds the buffer, and Windows fails the read: [DatagramBuffer].
package platform
