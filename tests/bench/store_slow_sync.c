/* Simulate a slower disk on Linux by sleeping after every sync, in the benchmark and in all brokers that it starts.
 *
 *     cc -shared -fPIC -DDELAY_US=2300 -o /tmp/slow_sync.so tests/bench/store_slow_sync.c
 *     LD_PRELOAD=/tmp/slow_sync.so python -m tests.bench.store rates
 */
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long result) {
    if (result == 0) usleep(DELAY_US);
    return result;
}

int fsync(int descriptor) { return delayed(syscall(SYS_fsync, descriptor)); }
int fdatasync(int descriptor) { return delayed(syscall(SYS_fdatasync, descriptor)); }
