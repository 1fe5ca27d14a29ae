# Polls a storage as pvestatd does, while the test stops its cluster and starts it again. short.pl and judge.pl load it.
use strict;
use warnings;
use Test::More;

# The test waits for each of these lines, and answers when the cluster is so.
my sub ask_for {
    STDOUT->printflush("# waiting for $_[0]\n");
    scalar <STDIN> // die "the test has ended\n";
}

# `poll` returns whether the storage is active.
sub poll_through_outage {
    my ($poll) = @_;
    my ($longest_s, $why) = (0, '');
    my $is_active = sub {
        my $began = time;
        local $SIG{__WARN__} = sub { $why .= $_[0] };
        my $answer = eval { $poll->() };
        ($why, $longest_s) = ($why . $@, time - $began > $longest_s ? time - $began : $longest_s);
        return $answer;
    };
    my $until = sub {
        my ($holds, $end) = ($_[0], time + 90);
        select(undef, undef, undef, 0.2) until $holds->() || time > $end;
        return time <= $end;
    };
    ok($until->($is_active), 'active');
    ask_for('the outage');
    # Until the lease ends, only the end of a killed child makes a poll return.
    ok($until->(sub { !$is_active->() }), 'offline');
    ok($until->(sub { !$is_active->() && $why =~ /has no lease/ }), 'offline by its status file');
    cmp_ok($longest_s, '<=', 9, 'each poll ends before the next is due');
    ask_for('the end of the outage');
    ok($until->($is_active), 'active again');
}

1;
