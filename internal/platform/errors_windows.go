package platform

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// nativeCodes returns what Windows reports where POSIX has errno. A socket can fail with Winsock's code or with the
// general one, depending on the call and on how it has completed.
func nativeCodes(errno syscall.Errno) []syscall.Errno { return windowsCodes[errno] }

var windowsCodes = map[syscall.Errno][]syscall.Errno{
	// Windows has no privileged ports. A bind is denied if the port is held exclusively, or reserved as by Hyper-V.
	syscall.EADDRINUSE:    {windows.WSAEADDRINUSE, windows.WSAEACCES, windows.ERROR_ADDRESS_ALREADY_ASSOCIATED},
	syscall.EADDRNOTAVAIL: {windows.WSAEADDRNOTAVAIL, windows.ERROR_INVALID_NETNAME},
	syscall.EAFNOSUPPORT:  {windows.WSAEAFNOSUPPORT},
	syscall.ECONNREFUSED:  {windows.WSAECONNREFUSED, windows.ERROR_CONNECTION_REFUSED, windows.ERROR_PORT_UNREACHABLE},
	syscall.ECONNRESET:    {windows.WSAECONNRESET, windows.WSAECONNABORTED, windows.ERROR_NETNAME_DELETED},
	syscall.EHOSTDOWN:     {windows.WSAEHOSTDOWN, windows.ERROR_HOST_DOWN},
	syscall.EHOSTUNREACH:  {windows.WSAEHOSTUNREACH, windows.ERROR_HOST_UNREACHABLE},
	syscall.EMSGSIZE:      {windows.WSAEMSGSIZE, windows.ERROR_MORE_DATA},
	syscall.ENETUNREACH:   {windows.WSAENETUNREACH, windows.ERROR_NETWORK_UNREACHABLE},
	syscall.ENOBUFS:       {windows.WSAENOBUFS},
	syscall.ETIMEDOUT:     {windows.WSAETIMEDOUT, windows.ERROR_SEM_TIMEOUT},

	syscall.EINVAL: {windows.WSAEINVAL, windows.ERROR_INVALID_PARAMETER, windows.ERROR_INVALID_NAME},
	syscall.EMFILE: {windows.WSAEMFILE, windows.ERROR_TOO_MANY_OPEN_FILES},
	syscall.ENOMEM: {windows.ERROR_NOT_ENOUGH_MEMORY, windows.ERROR_OUTOFMEMORY},

	// Access is denied to the open target of a rename, to a directory with an open file, and to a file that is being
	// deleted.
	syscall.EBUSY: {
		windows.ERROR_SHARING_VIOLATION, windows.ERROR_LOCK_VIOLATION, windows.ERROR_USER_MAPPED_FILE,
		windows.ERROR_DELETE_PENDING, windows.ERROR_ACCESS_DENIED,
	},
	syscall.EDQUOT: {windows.ERROR_DISK_QUOTA_EXCEEDED},
	syscall.EFBIG:  {windows.ERROR_FILE_TOO_LARGE},
	syscall.EIO: {
		windows.ERROR_IO_DEVICE, windows.ERROR_CRC, windows.ERROR_WRITE_FAULT, windows.ERROR_READ_FAULT,
		windows.ERROR_DISK_CORRUPT, windows.ERROR_DEVICE_HARDWARE_ERROR,
	},
	syscall.ELOOP:        {windows.ERROR_CANT_RESOLVE_FILENAME},
	syscall.EMLINK:       {windows.ERROR_TOO_MANY_LINKS},
	syscall.ENAMETOOLONG: {windows.ERROR_FILENAME_EXCED_RANGE},
	syscall.ENODEV:       {windows.ERROR_NOT_READY, windows.ERROR_DEV_NOT_EXIST, windows.ERROR_DEVICE_NOT_CONNECTED},
	syscall.ENOSPC:       {windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL},
	syscall.ENOTDIR:      {windows.ERROR_DIRECTORY},
	syscall.EROFS:        {windows.ERROR_WRITE_PROTECT},
	syscall.EXDEV:        {windows.ERROR_NOT_SAME_DEVICE},
}
