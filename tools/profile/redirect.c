/* Sends a member's connections to 127.0.0.1 through the device of run.py. Loaded with LD_PRELOAD. */
#include <arpa/inet.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    struct sockaddr_in target;
    if (address->sa_family == AF_INET) {
        target = *(const struct sockaddr_in *)address;
        if (target.sin_addr.s_addr == htonl(INADDR_LOOPBACK)) target.sin_addr.s_addr = inet_addr(REFLECTOR);
        address = (const struct sockaddr *)&target;
    }
    return (int)syscall(SYS_connect, socket, address, length);
}
