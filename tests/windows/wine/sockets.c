/* Preloaded into Wine, so that the extension runs there unchanged. */

#include <errno.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* quinn-udp reads IPV6_V6ONLY of IPv4 sockets too. Windows answers, but Wine 8 passes on the refusal of Linux. */
int getsockopt(int fd, int level, int name, void *value, socklen_t *size)
{
    int result = syscall(SYS_getsockopt, fd, level, name, value, size);
    if (result < 0 && errno == EOPNOTSUPP && level == IPPROTO_IPV6 && name == IPV6_V6ONLY) {
        memset(value, 0, *size);
        return 0;
    }
    return result;
}
