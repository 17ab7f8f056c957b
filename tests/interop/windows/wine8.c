/* Two features of Windows 10 that Wine 8 lacks, and that Go programs such as nats-server need.
 * This file becomes bcryptprimitives.dll, which every Go program loads at its start. */
#include <windows.h>
#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(void *buffer, SIZE_T length) {
    return RtlGenRandom(buffer, length) != 0;
}

/* Go deletes folders with the information class FileDispositionInformationEx. Without that class, nats-server retries
 * for a second after each atomic batch. The older class has the same effect once the file is closed. */
enum { DISPOSITION = 13, DISPOSITION_EX = 64 };
static NTSTATUS (NTAPI *original)(HANDLE, void *, void *, ULONG, int);

static NTSTATUS NTAPI set_information(HANDLE file, void *status, void *information, ULONG length, int class) {
    if (class != DISPOSITION_EX) return original(file, status, information, length, class);
    BOOLEAN delete = *(ULONG *)information & 1;
    return original(file, status, &delete, sizeof delete, DISPOSITION);
}

/* Go looks the function up on first use, so it is enough to change this process's copy of ntdll's export table.
 * The table holds 32-bit offsets, which is why `install` links this library just above ntdll. */
BOOL WINAPI DllMain(HINSTANCE self, DWORD reason, void *reserved) {
    if (reason != DLL_PROCESS_ATTACH) return TRUE;
    char *base = (char *)GetModuleHandleA("ntdll");
    IMAGE_NT_HEADERS *headers = (void *)(base + ((IMAGE_DOS_HEADER *)base)->e_lfanew);
    IMAGE_EXPORT_DIRECTORY *exports = (void *)(base + headers->OptionalHeader.DataDirectory[0].VirtualAddress);
    DWORD *offsets = (void *)(base + exports->AddressOfFunctions), protection;
    original = (void *)GetProcAddress((HMODULE)base, "NtSetInformationFile");
    for (DWORD *offset = offsets; offset < offsets + exports->NumberOfFunctions; offset++) {
        if (base + *offset != (char *)original) continue;
        VirtualProtect(offset, sizeof *offset, PAGE_READWRITE, &protection);
        *offset = (char *)set_information - base;
        VirtualProtect(offset, sizeof *offset, protection, &protection);
    }
    return TRUE;
}
