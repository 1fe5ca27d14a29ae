# Calls the plugin on a new volume. Proxmox's modules are stand-ins with only what the plugin uses; judge.pl has the real ones.
#
# Arguments: the plugin, the directory of `weft`, an identity, a mount of the volume `vms`, an empty directory, and optionally outage.pl.
use strict;
use warnings;
use POSIX ();
use Test::More;

BEGIN { $INC{"PVE/$_.pm"} = __FILE__ for qw(ProcFSTools Tools Storage/DirPlugin); }

my ($plugin_file, $programs, $identity, $mount, $beside, $outage) = @ARGV;
$ENV{PATH} = "$programs:$ENV{PATH}";
# Until something opens the mount point, the table shows an automount in the place of the mount.
my $awaits_trigger = 0;

package PVE::Tools {
    use Exporter 'import';
    our @EXPORT_OK = qw(file_get_contents run_command);

    sub file_get_contents { open(my $file, '<', $_[0]) or die "$_[0]: $!"; local $/; return scalar <$file>; }

    sub run_command {
        my ($command, %options) = @_;
        open(my $output, '-|', 'sh', '-c', '"$@" 2>&1 > /dev/null', 'sh', @$command) or die $!;
        $options{errfunc}->(s/\n//r) for <$output>;
        close $output;
        return $? >> 8;
    }

    # As Proxmox's, it waits for the killed child without a limit.
    sub run_fork_with_timeout {
        my ($timeout_s, $work) = @_;
        $awaits_trigger = 0;
        my $child = fork() // die $!;
        POSIX::_exit(eval { $work->() } ? 0 : 1) if !$child;
        local $SIG{ALRM} = sub { kill KILL => $child };
        alarm $timeout_s;
        waitpid($child, 0);
        alarm 0;
        return $? == 0;
    }
}

package PVE::ProcFSTools {
    sub parse_proc_mounts {
        open(my $table, '<', '/proc/mounts') or die $!;
        my @mounts = map { [split] } <$table>;
        return [map { $awaits_trigger && $_->[1] eq $mount ? ['systemd-1', $mount, 'autofs'] : $_ } @mounts];
    }
}

package PVE::Storage::Plugin {
    sub activate_storage { File::Path::make_path("$_[2]{path}/images"); }
}

package PVE::Storage::DirPlugin {
    sub plugindata { return {}; }
    sub register { return $_[0]->plugindata(); }
    sub status { my $path = $_[2]{path}; return PVE::Tools::run_fork_with_timeout(2, sub { exec 'stat', '-fc', '', $path }); }
    sub parse_volname { my ($vmid, $name) = split '/', $_[1]; return ('images', $name, $vmid, undef, undef, $name =~ /^base-/ ? 1 : 0, 'raw'); }
    sub filesystem_path { return "$_[1]{path}/images/$_[2]"; }
    sub find_free_diskname { return "vm-$_[3]-disk-0.raw"; }
    sub free_image { unlink("$_[2]{path}/images/$_[3]") or die $!; }
    sub rename_volume { rename("$_[1]{path}/images/$_[3]", "$_[1]{path}/images/100/$_[5]") or die $!; }
}

require $plugin_file;
my $plugin = 'PVE::Storage::Custom::WeftPlugin';

sub storage { return { path => $_[0], 'weft-identity' => $identity }; }
sub text_of { open(my $file, '<', $_[0]) or die "$_[0]: $!"; return scalar <$file>; }
sub put { open(my $file, '>', $_[0]) or die "$_[0]: $!"; print {$file} $_[1]; close $file or die $!; }
sub images { return [map { s!.*/!!r } glob "$mount/pve/images/100/*"]; }

if ($outage) {
    require $outage;
    my $storage = storage("$mount/pve");
    poll_through_outage(sub { $plugin->activate_storage('vms', $storage); $plugin->status('vms', $storage) });
    done_testing();
    exit;
}

mkdir "$mount/pve$_" or die $! for '', '/images', '/images/100';
put("$mount/pve/images/100/vm-100-disk-$_.raw", 'old') for 0 .. 2;
my $direct = storage("$mount/pve");

ok(!-e "$mount/.snapshots", 'the volume is new');
$plugin->free_image('vms', $direct, '100/vm-100-disk-0.raw', 0, 'raw');
$plugin->create_base('vms', $direct, '100/vm-100-disk-1.raw');
$plugin->rename_volume($direct, 'vms', '100/vm-100-disk-2.raw', 100, 'vm-100-disk-3.raw');
is_deeply(images(), [qw(base-100-disk-1.raw vm-100-disk-3.raw)], 'deleted, made a template and reassigned before any snapshot');
my $clone = $plugin->clone_image($direct, 'vms', '100/base-100-disk-1.raw', 101);
is(text_of("$mount/pve/images/$clone"), 'old', 'a linked clone');

is_deeply($plugin->plugindata()->{format}[0], { raw => 1 }, 'Proxmox 8 offers only raw');
ok($plugin->register()->{format}[0]{qcow2}, 'and still takes qcow2');
sub PVE::Storage::storage_info { return $plugin->get_formats($direct, 'vms'); }
is_deeply(PVE::Storage::storage_info()->{valid}, { raw => 1 }, 'Proxmox 9 offers only raw');
ok($plugin->get_formats($direct, 'vms')->{valid}{qcow2}, 'and still migrates and clones qcow2');

symlink($mount, "$beside/to-mount") && symlink('pve', "$mount/to-pve") or die $!;
my ($linked, $disk) = (storage("$beside/to-mount/to-pve"), '100/vm-100-disk-3.raw');
$plugin->volume_snapshot($linked, 'vms', $disk, 'one');
put("$mount/pve/images/$disk", 'new');
is(text_of(scalar $plugin->filesystem_path($linked, $disk, 'one')), 'old', 'a snapshot through links');
$plugin->volume_snapshot_rollback($linked, 'vms', $disk, 'one');
is(text_of("$mount/pve/images/$disk"), 'old', 'rolled back');
$plugin->free_image('vms', $linked, $disk, 0, 'raw');
is_deeply([glob "$mount/.snapshots/*"], [], 'its snapshot goes with an image');

$awaits_trigger = 1;
ok($plugin->status('vms', $direct), 'an automount is triggered');
ok(!$plugin->status('vms', storage($beside)), 'a directory beside the mount is offline');
done_testing();
