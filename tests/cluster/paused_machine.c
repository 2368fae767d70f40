// Loaded with LD_PRELOAD: both clocks are ahead by a second for each byte of the file that AHEAD_BY names.

#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock != CLOCK_REALTIME && clock != CLOCK_MONOTONIC) return result;

    const char *sign = getenv("AHEAD_BY");
    struct stat file;
    if (sign && stat(sign, &file) == 0) time->tv_sec += file.st_size;
    return result;
}
