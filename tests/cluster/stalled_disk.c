// Loaded with LD_PRELOAD: every sync waits for as long as the file that STALLED_WHILE names exists.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int stalled(long call, int file) {
    const char *sign = getenv("STALLED_WHILE");
    while (sign && access(sign, F_OK) == 0) usleep(20000);
    return syscall(call, file);
}

int fsync(int file) { return stalled(SYS_fsync, file); }

int fdatasync(int file) { return stalled(SYS_fdatasync, file); }
